"""Reserved jobs that no relay takes: every check says so, and there is a way to get them run."""

import json

import pytest

from tests.harness.facts import Facts
from tests.integration.adopt.deploys.application import KEPT, SWAP, SWAP_AND_DROP

STRANDED = "reserved_jobs_stranded"
long = pytest.mark.long


def strand(app, migration="select", done=KEPT):
    app.begin("reservation", done)
    app.add(20)
    app.kill_relay()
    app.migrate(migration)


def assert_nothing_passes(app):
    verified = app.relay.run("verify", "jobs", "--json")
    assert (verified.returncode, json.loads(verified.stdout)["reserved"]) == (3, 20)
    finished = app.relay.run("cutover", "finish", "jobs")
    assert (finished.returncode, finished.stderr) == (3, Facts("relay.reserved_jobs: 20"))
    assert app.status()["finished_at"] is None


@pytest.mark.parametrize(
    ("migration", "way"),
    [
        (SWAP, "relay"),
        *(pytest.param(SWAP, way, marks=long) for way in ("rollback", "recover")),
        *(pytest.param(one, way, marks=long) for one in ("select", SWAP_AND_DROP) for way in ("relay", "rollback")),
    ],
    ids=lambda value: {SWAP: "swap", SWAP_AND_DROP: "swap and drop", "select": "no migration"}.get(value, value),
)
def test_nothing_passes_until_the_jobs_are_taken_or_returned(app, migration, way):
    strand(app, migration)
    assert app.check() == Facts("relay.reserved_jobs: 20 ... relay cutover recover jobs")
    assert STRANDED in app.doctor()
    assert_nothing_passes(app)
    if way == "relay":
        app.restart_relay()
        assert app.shop.messages("payload ->> 0") == [str(n) for n in range(1, 21)]
        app.relay("verify", "jobs")
        app.sql("delete from relay.head_starts")
        app.relay("cutover", "finish", "jobs")
    else:
        app.roll_back() if way == "rollback" else app.relay("cutover", "recover", "jobs")
        app.assert_all_are_back()
    assert "reserved_jobs" not in app.check()


@long
def test_jobs_that_a_ready_relay_has_not_taken_yet_are_no_problem_but_keep_verify_and_finish_from_passing(app):
    app.begin("reservation", KEPT)
    app.add(20)
    assert app.check() == ""
    assert_nothing_passes(app)


def test_the_jobs_of_a_cutover_that_a_release_finished_after_a_swap_need_an_operators_word(app):
    strand(app, SWAP)
    app.sql("update relay.cutover_log set details = details - 'tables'; update relay.cutovers set finished_at = now()")
    app.restart_relay()
    assert app.check() == Facts("20 ... relay cutover recover jobs --from public.jobs_old")
    assert app.relay.run("cutover", "recover", "jobs").returncode == 3
    assert app.relay.run("cutover", "recover", "jobs", "--from", "other").returncode == 2
    assert app.relay.json("cutover", "recover", "jobs", "--from", "public.jobs_old")["back"] == 20
    app.assert_all_are_back()


@long
def test_a_writer_cannot_pass_its_own_table_off_as_a_former_one(app):
    app.begin("reservation")
    app.shop.app.execute(
        "create temporary table mine (id int); "
        "insert into relay.own_reserved_jobs (adoption, source, job_id, job) values ('jobs', 'mine', '1', "
        """'{"": null, "id": "1", "kind": "a", "payload": "[]", "status": "new"}'); drop table mine"""
    )
    app.move()
    app.roll_back()
    assert (app.shop.messages(), app.value("select count(*) from jobs")) == ([], 0)
    assert app.check() == Facts("dropped table ... --from")


@pytest.mark.parametrize("migration", ["select", pytest.param("drop table jobs", marks=long)])
def test_the_check_needs_neither_the_adoption_nor_its_table(app, migration):
    strand(app, migration)
    if migration != "select":
        assert app.relay.run("cutover", "status", "jobs").stderr == Facts("public.jobs ... relay.reserved_jobs: 20")
    app.shop.owner.configure('[sinks.main]\ntype = "memory"\n')
    assert app.check() == Facts("relay.reserved_jobs: 20 ... [adopt.jobs]")
    assert app.doctor() == {STRANDED}


@pytest.mark.parametrize(
    ("migration", "word"),
    [
        (f"{SWAP}; alter table jobs rename note to memo", "note=memo"),
        pytest.param("alter table jobs drop remark, add later int", "remark=", marks=long),
        pytest.param("alter table jobs rename note to memo; alter table jobs add note text", "note=memo", marks=long),
    ],
    ids=["other table", "drop or rename", "name used again"],
)
def test_a_job_whose_columns_are_unclear_stays_until_an_operator_explains_them(app, migration, word):
    strand(app, migration, done="")
    app.restart_relay()
    assert (app.reserved(), app.shop.messages()) == (20, [])
    assert app.check() == Facts("relay.reserved_jobs: 20")
    refused = app.relay.run("cutover", "recover", "jobs")
    assert (refused.returncode, refused.stderr) == (3, Facts(f"{word.partition('=')[0]} ... --renamed"))
    assert app.relay.run("cutover", "recover", "jobs", "--renamed", "note=typo").returncode == 2
    app.relay("cutover", "recover", "jobs", "--renamed", word)
    app.note = word.partition("=")[2] or "note"
    app.assert_all_are_back()


def test_a_new_trigger_does_not_return_a_job_that_was_saved_before_a_rename(app):
    strand(app, "alter table jobs rename note to memo", done="")
    app.shop.owner("cutover", "set", "jobs", "100")
    app.shop.app.execute("delete from jobs where false")
    app.note = "memo"
    app.relay("cutover", "recover", "jobs")
    app.assert_all_are_back()
