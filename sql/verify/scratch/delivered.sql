select id, message_id, destination, position from delivered order by id
