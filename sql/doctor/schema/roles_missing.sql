select format('role %s does not exist', name), format('create role %s nologin;', name)
  from (values ('relay_writer'), ('relay_worker'), ('relay_viewer'), ('relay_operator')) wanted (name)
 where to_regnamespace('relay') is not null and to_regrole(name) is null
