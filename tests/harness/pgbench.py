"""An application under load: many connections that each commit one order and one message."""

import subprocess
from contextlib import contextmanager

from tests.servers.postgres import DEFAULT_VERSION, find_programs

CONNECTIONS = 32
ORDERS = "create table public.orders (id bigint generated always as identity primary key, total integer)"


def message(sink="'main'", run_at="null", payload="'[1]'"):
    """The insert of a message. The arguments are SQL, in which `:n` is a random number below 20."""
    return f"insert into relay.outbox (sink, kind, payload, run_at) values ({sink}, 'made', {payload}, {run_at})"


@contextmanager
def pgbench(url, folder, write, *options):
    """The running program. Unless the block fails, its end waits for the program's."""
    script = folder / "order.sql"
    script.write_text(
        f"\\set n random(0, 19)\nbegin;\ninsert into public.orders (total) values (:n);\n{write};\ncommit;\n"
    )
    argv = [
        find_programs(DEFAULT_VERSION) / "pgbench",
        "-n",
        "-Mprepared",
        f"-c{CONNECTIONS}",
        "-f",
        script,
        *options,
        url,
    ]
    with subprocess.Popen(argv, cwd=folder, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield process
            errors = process.communicate()[1]
            assert process.returncode == 0, errors
        finally:
            process.kill()
