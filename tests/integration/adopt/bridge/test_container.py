"""A container delivers whatever its command, strands no message, and undoes no edit without saying so."""

import json
import shlex
import tomllib

import pytest

from tests.harness.entrypoint import run_entrypoint
from tests.harness.facts import Facts
from tests.harness.redis_sinks import jobs
from tests.integration.adopt.bridge.conftest import ADD_JOBS, JOBS
from tests.servers.base import free_port

PENDING = "insert into relay.outbox (sink, kind, payload) select '{}', 'Pending', '[]' from generate_series(1, 5)"


def settings_of(container):
    return tomllib.loads((container.volume / "relay.toml").read_text())


def lose_volume(container):
    for file in container.volume.iterdir():
        file.unlink()


@pytest.mark.parametrize(
    ("first_command", "has_entrypoint"),
    [
        ("apply", True),
        ("doctor", True),
        ("config check && relay status --json >status", True),
        ("config check --config relay.toml", True),
        ("config show --config relay.toml", True),
        ("adopt inventory jobs", True),
        ("migrate --check", True),
        ("apply --dry-run", True),
        ("apply", False),
    ],
)
def test_commands_can_precede_the_relay_on_a_new_volume(
    new_team, volume, redis_url, redis_client, first_command, has_entrypoint
):
    new_team.sql(JOBS + ADD_JOBS)
    script = f"relay {first_command} && exec relay run --drain".replace("doctor &&", "doctor | grep -c jobs &&")
    variables = {"OUTBOX_RELAY_TABLE": "jobs", "OUTBOX_RELAY_SIDEKIQ": redis_url, "OUTBOX_RELAY_SETUP": "true"}
    variables["RELAY_DATABASE_URL"] = new_team.url
    result = run_entrypoint(volume, ["sh", "-c", script], variables, bypass=not has_entrypoint)
    assert (result.returncode, len(jobs(redis_client))) == (0, 20), result.stderr


def test_the_setup_adds_nothing_to_the_output_that_a_script_reads(team, volume, redis_url, redis_client):
    team.sql(JOBS + ADD_JOBS)
    variables = {"OUTBOX_RELAY_TABLE": "jobs", "OUTBOX_RELAY_SIDEKIQ": redis_url, "OUTBOX_RELAY_SETUP": "true"}
    script = "relay status --json >status && exec relay run --drain"
    run_entrypoint(volume, ["sh", "-c", script], variables | {"RELAY_DATABASE_URL": team.url})
    assert "jobs" in json.loads((volume / "status").read_text())["sinks"]


@pytest.mark.parametrize("first_url", ["", "postgresql://127.0.0.1:{port}/app"], ids=["none", "unreachable"])
def test_a_script_can_supply_the_database_after_its_first_command(team, volume, redis_url, redis_client, first_url):
    team.sql(JOBS + ADD_JOBS)
    script = f"relay status; export RELAY_DATABASE_URL={shlex.quote(team.url)} && exec relay run --drain"
    variables = {"OUTBOX_RELAY_TABLE": "jobs", "OUTBOX_RELAY_SIDEKIQ": redis_url, "OUTBOX_RELAY_SETUP": "true"}
    if first_url:
        variables["RELAY_DATABASE_URL"] = first_url.format(port=free_port())
    result = run_entrypoint(volume, ["sh", "-c", script], variables)
    assert (result.returncode, len(jobs(redis_client))) == (0, 20), result.stderr


@pytest.mark.parametrize("first_command", ["migrate", "config check", "status --help", "status --config seed"])
def test_a_command_that_needs_no_bridge_leaves_the_script_time_to_supply_the_file(
    team, config, volume, redis_url, redis_client, first_command
):
    team.sql(JOBS + ADD_JOBS)
    (volume / "seed").write_text(config + 'where = "id <> 7"\n')
    script = f"relay {first_command}; test -s relay.toml || cp seed relay.toml; exec relay run --drain"
    variables = {"OUTBOX_RELAY_TABLE": "jobs", "OUTBOX_RELAY_SIDEKIQ": redis_url, "OUTBOX_RELAY_SETUP": "true"}
    result = run_entrypoint(volume, ["sh", "-c", script], variables | {"RELAY_DATABASE_URL": team.url})
    assert (result.returncode, len(jobs(redis_client))) == (0, 19), result.stderr
    assert (volume / "seed").read_text() == config + 'where = "id <> 7"\n'


@pytest.mark.parametrize(
    "configuration",
    [{"RELAY_SINKS__EVENTS__TYPE": "memory"}, {"OUTBOX_RELAY_TOML": '[sinks.events]\ntype = "memory"'}],
    ids=["overrides", "text"],
)
def test_a_hook_that_shares_the_variables_applies_its_own_configuration(team, redis_url, configuration):
    team.sql(JOBS)
    variables = {"OUTBOX_RELAY_TABLE": "jobs", "OUTBOX_RELAY_SIDEKIQ": redis_url, "OUTBOX_RELAY_SETUP": "true"}
    team.relay("apply", **variables, **configuration)
    assert team.sql("select name from relay.sinks where name in ('events', 'jobs')") == [("events",)]


@pytest.mark.parametrize(
    "script",
    [
        'relay status && exec relay run --drain --config "$PWD"/relay.toml',
        "relay status && exec relay run --drain --config \\\n $(pwd)/relay.toml",
        "relay migrate --config own.toml && exec relay run --config=own.toml --drain",
        "FILE=relay.toml; relay migrate --config $FILE && exec relay run --drain --config $FILE",
        "relay status && relay run --drain && echo gunicorn --config web.py",
    ],
)
def test_a_script_can_name_the_relays_file(new_team, volume, redis_url, redis_client, script):
    new_team.sql(JOBS + ADD_JOBS)
    variables = {"OUTBOX_RELAY_TABLE": "jobs", "OUTBOX_RELAY_SIDEKIQ": redis_url, "OUTBOX_RELAY_SETUP": "true"}
    result = run_entrypoint(volume, ["sh", "-c", script], variables | {"RELAY_DATABASE_URL": new_team.url})
    assert (result.returncode, len(jobs(redis_client))) == (0, 20), result.stderr


@pytest.mark.parametrize("option", ["--config own.toml", "\\\n --config='own file'", "--config ${FILE:-own.toml}"])
def test_a_script_that_gives_the_relay_another_file_gets_one_bridge(team, volume, redis_url, redis_client, option):
    team.sql(JOBS + ADD_JOBS)
    variables = {"OUTBOX_RELAY_TABLE": "jobs", "OUTBOX_RELAY_SIDEKIQ": redis_url, "OUTBOX_RELAY_SETUP": "true"}
    script = f"relay status && exec relay run --drain {option}"
    result = run_entrypoint(volume, ["sh", "-c", script], variables | {"RELAY_DATABASE_URL": team.url})
    assert (result.returncode, len(jobs(redis_client))) == (0, 20), result.stderr
    assert team.sql("select name from relay.sinks") == [("jobs",)]
    assert not (volume / "relay.toml").exists()


def test_a_script_can_give_its_consent_only_to_the_relay(new_team, volume, redis_url, redis_client):
    new_team.sql(JOBS + ADD_JOBS)
    variables = {"OUTBOX_RELAY_TABLE": "jobs", "OUTBOX_RELAY_SIDEKIQ": redis_url, "RELAY_DATABASE_URL": new_team.url}
    result = run_entrypoint(volume, ["sh", "-c", "relay migrate && exec relay run --setup --drain"], variables)
    assert (result.returncode, len(jobs(redis_client))) == (0, 20), result.stderr


def test_a_script_without_consent_sets_nothing_up(team, volume, redis_url, redis_client):
    team.sql(JOBS + ADD_JOBS)
    variables = {"OUTBOX_RELAY_TABLE": "jobs", "OUTBOX_RELAY_SIDEKIQ": redis_url, "RELAY_DATABASE_URL": team.url}
    run_entrypoint(volume, ["sh", "-c", "relay status; exec relay run --drain"], variables)
    assert (team.sql("select name from relay.sinks"), jobs(redis_client)) == ([], [])


@pytest.mark.parametrize("name", ["jobs", "jobs-2"])
def test_a_new_volume_takes_over_the_pending_messages_of_a_lost_one(team, container, redis_client, name):
    if name != "jobs":
        team.sql("insert into relay.sinks (name) values ('jobs')")
    assert container("run --drain", SETUP="true").returncode == 0
    team.sql(PENDING.format(name))
    lose_volume(container)
    advice = container("run --drain", SETUP="true").stderr.partition("run: relay ")[2].splitlines()[0]
    team.relay(*shlex.split(advice))
    assert container("run --drain", SETUP="true").returncode == 0
    assert (list(settings_of(container)["adopt"]), len(jobs(redis_client))) == ([name], 25)


@pytest.mark.parametrize(
    "other_use",
    [
        "insert into relay.source_tables (name, adoption, sink) values ('public.mails', 'mails', 'jobs')",
        """insert into relay.relays (worker, host, sinks) values ('other', 'other', '{"jobs": {}}')""",
        "insert into relay.routes (kind, sink) values ('Invoice*', 'jobs')",
        "update relay.sinks set shards = 8 where name = 'jobs'",
    ],
    ids=["another table", "another relay", "a route", "another order"],
)
def test_a_former_sink_is_left_alone_if_it_does_not_suit_the_new_bridge(team, container, redis_client, other_use):
    assert container("run --drain", SETUP="true").returncode == 0
    lose_volume(container)
    team.relay("adopt", "forget", "jobs")
    team.sql(f"{other_use}; {PENDING.format('jobs')}; {ADD_JOBS}")
    assert container("run --drain", SETUP="true").returncode == 0
    assert (list(settings_of(container)["sinks"]), len(jobs(redis_client))) == (["jobs-2"], 40)


def test_a_shared_sink_that_the_table_has_fed_is_not_taken_over(team, config, container, redis_client):
    team.relay.configure(config.replace("sinks.jobs", "sinks.events").replace('sink = "jobs"', 'sink = "events"'))
    for command in ("run --setup --drain", "adopt forget jobs"):
        team.relay(*command.split())
    team.sql(PENDING.format("events"))
    assert container("run --drain", SETUP="true").returncode == 0
    assert (list(settings_of(container)["sinks"]), len(jobs(redis_client))) == (["jobs"], 20)


def test_a_former_sink_that_is_paused_is_named_with_its_reason_and_remedy(team, container):
    assert container("run --drain", SETUP="true").returncode == 0
    team.relay("pause", "jobs", "--reason", "incident 42")
    lose_volume(container)
    team.relay("adopt", "forget", "jobs")
    assert container("init --yes").stderr == Facts("paused ... incident 42 ... relay resume jobs")


@pytest.mark.parametrize("quoted", ['"{}"', "'{}'", '"{}"\r'])
def test_the_quotes_of_an_env_file_change_nothing(team, container, quoted):
    team.sql('alter table jobs add "isReady" bool default true')
    variables = {
        "TABLE": "jobs",
        "WHERE": """"isReady" and finished_at is null and job_class <> 'Old'""",
        "DONE": "delete",
        "SEND": "queue = 'mail'",
        "SET": "sink.retry=3",
        "ACCEPT": "message",
        "KAFKA": "",
    }
    assert container("init --yes", **variables).returncode == 0
    expected = settings_of(container)
    lose_volume(container)
    team.sql("delete from relay.sinks where name = 'jobs'")
    result = container("init --yes", **{name: quoted.format(value) for name, value in variables.items()})
    assert (result.returncode, settings_of(container)) == (0, expected), result.stderr


@pytest.mark.parametrize("condition", ['"is ready"', '"is ready" = "is ready"', """'Note' = job_class and 'a' = 'a'"""])
def test_sql_that_begins_and_ends_with_a_quote_keeps_it(team, container, redis_client, condition):
    team.sql('alter table jobs add "is ready" bool default true')
    result = container("run --drain", SETUP="true", WHERE=condition, DONE="delete")
    assert (result.returncode, len(jobs(redis_client))) == (0, 20), result.stderr


@pytest.mark.parametrize("command", ["run --drain", "init --yes"])
def test_a_variable_that_undoes_an_edit_says_so_once(container, command):
    assert container("init --yes").returncode == 0
    file = container.volume / "relay.toml"
    file.write_text(file.read_text() + 'where = "id <> 7"\n')
    restart = container("run --drain", SETUP="true")
    changed, repeated = (container(command, SETUP="true", WHERE="finished_at is null and id > 0") for _ in range(2))
    assert changed.stderr == Facts("Warning ... adopt.jobs.where ... id <> 7 ... id > 0")
    assert "adopt.jobs.where" not in restart.stderr + repeated.stderr


def test_the_warning_shows_an_undone_edit_whatever_the_table_is_called(team, container):
    team.sql("alter table jobs rename to passengers")
    assert container("init --yes", TABLE="passengers").returncode == 0
    file = container.volume / "relay.toml"
    file.write_text(file.read_text() + 'where = "id <> 7"\nkey = "job_class"\n')
    result = container("init --yes", TABLE="passengers", WHERE="finished_at is null", SET="key=id")
    assert result.stderr == Facts("adopt.passengers.where ... id <> 7")
    assert result.stderr == Facts("adopt.passengers.key ... job_class")


def test_the_warning_hides_the_password_of_a_replaced_url(container, redis_url):
    assert container("init --yes").returncode == 0
    file = container.volume / "relay.toml"
    file.write_text(file.read_text().replace("${OUTBOX_RELAY_SIDEKIQ}", "redis://:hunter2@127.0.0.1:1"))
    result = container("init --yes")
    assert ("sinks.jobs.url" in result.stderr, "hunter2" in result.stderr) == (True, False)
