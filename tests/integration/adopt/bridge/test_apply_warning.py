"""`relay apply` warns about a table's old reader only while the bridge is new."""

import re

from tests.integration.adopt.bridge.conftest import ADD_JOBS, ADOPTION, JOBS


def warned(team, *options):
    done = team.relay.run("apply", *options)
    assert done.returncode == 0, done.stderr
    return re.findall(r'"(\w+)".*old reader', done.stderr)


def test_only_the_apply_that_adds_a_bridge_warns(team, config):
    team.sql(JOBS)
    team.relay.configure(config)
    assert [warned(team, "--dry-run"), warned(team), warned(team), warned(team, "--setup")] == [["jobs"]] * 2 + [[]] * 2


def test_a_bridge_that_shares_its_sink_is_new_until_a_relay_has_read_it(team, config):
    team.sql(f"{JOBS}; {ADD_JOBS}; create table mails (like jobs including all)")
    team.relay.configure(config)
    team.relay("run", "--setup", "--drain")
    team.relay.configure(config + ADOPTION.format("mails"))
    assert warned(team) == ["mails"]
    team.relay("run", "--setup", "--drain")
    assert warned(team) == []


def test_a_bridge_whose_unfinished_cutover_has_left_the_file_is_new_again(team, config):
    team.sql(JOBS)
    team.relay.configure(config + "[cutover.jobs]\n")
    assert warned(team) == []
    team.sql("insert into relay.cutovers (adoption, share, ledger) values ('jobs', 0, gen_random_uuid())")
    team.relay.configure(config)
    assert warned(team) == ["jobs"]
