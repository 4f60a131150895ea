"""Where the version shows, and what `status` and the doctor say during an unfinished upgrade."""

import json
from importlib.metadata import version

import psycopg

from relay.database.migrations import newest_version
from tests.harness.command import configured
from tests.servers.base import wait_until

OURS = version("outbox-relay")
OTHER = """
insert into relay.relays (worker, host, version, schema_version, seen_at) values (%s, 'web-7', %s, %s, now() + '1h')
"""


def test_status_and_the_doctor_name_relays_that_differ_or_are_older_than_the_schema(relay_database_url, tmp_path):
    relay = configured(relay_database_url, tmp_path)

    def warnings():
        found = {one["code"]: one["text"] for one in relay.json("status").get("version_warnings", ())}
        advice = json.loads(relay.run("doctor", "--json").stdout)["advice"]
        assert {one["code"] for one in advice if one["code"].startswith("relays_")} == found.keys()
        return found

    with relay.start("run") as process, psycopg.connect(relay_database_url, autocommit=True) as conn:
        try:
            wait_until(lambda: all(sink["circuit"] == "closed" for sink in relay.json("status")["sinks"].values()))
            [ours] = relay.json("status")["relays"]
            assert (ours["version"], ours["schema_version"]) == (OURS, newest_version())
            assert warnings() == {}

            conn.execute(OTHER, ["a patch", "99.0.1", newest_version()])
            [(code, text)] = warnings().items()
            assert (code, OURS in text, "99.0.1" in text) == ("relays_differ", True, True)

            conn.execute(OTHER, ["earlier", "0.1.0", newest_version() - 1])
            outdated = warnings()["relays_outdated"]
            assert ("0.1.0" in outdated, "web-7" in outdated, "99.0.1" in outdated) == (True, True, False)
            assert outdated in relay("status", "--check"), "a rollout is no reason to wake somebody"
        finally:
            process.terminate()
            process.communicate()
