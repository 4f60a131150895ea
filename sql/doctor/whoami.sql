-- The connected role, and the server's clock in seconds since 1970.
select current_user::text, extract(epoch from clock_timestamp())::float8
