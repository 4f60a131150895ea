"""An application's jobs table, and triggers to put on it."""

TABLE = """
create table jobs (id serial primary key, kind text not null default 'a', payload jsonb not null default '[]',
                   status text not null default 'new', run_at timestamptz default now(), finished_at timestamptz)
"""
ADD = "insert into jobs select from generate_series(1, 20)"
DELAYED = "select count(*) from jobs where run_at > now()"


def trigger(name, when, body):
    return f"""create function {name}() returns trigger language plpgsql as $$ begin {body}; return new; end $$;
               create trigger {name} {when} on jobs for each row execute function {name}()"""
