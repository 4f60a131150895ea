create table orders (id bigint primary key, status text);
insert into orders values (42, 'new');
