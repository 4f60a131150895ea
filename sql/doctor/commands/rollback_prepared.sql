rollback prepared {gid}
