select format('database %I has the encoding %s', current_database(), current_setting('server_encoding')),
       format('create database %I template template0 encoding ''UTF8'' locale ''C'';', left(current_database(), 50) || '_utf8')
 where current_setting('server_encoding') <> 'UTF8'
