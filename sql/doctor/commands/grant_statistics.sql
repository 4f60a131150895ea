grant pg_read_all_stats to {role}
