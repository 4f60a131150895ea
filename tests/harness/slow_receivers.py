"""Settings, a handler and messages for tests of slow or failing HTTP receivers."""

PATIENT = {"send_timeout": "1h", "lease": "2h", "batch_messages": 500}
HANDLER = """
from urllib.request import urlopen
def post(message):
    urlopen({url!r}, message.data).close()
"""


def write(outbox, count, key="n::text", to="main"):
    columns = f"'made', {key}, to_json(n), jsonb_build_object('to', '{to}')"
    outbox.sql(
        f"insert into relay.outbox (kind, key, payload, headers) select {columns} from generate_series(1, {count}) n"
    )
