"""An application from `rails new`, made as the README of the example says."""

import json
import re
import shutil
from collections.abc import Iterator
from uuid import uuid4

import psycopg
import pytest
import redis
from psycopg.conninfo import conninfo_to_dict

from relay.database.migrations import migrations
from tests.harness.examples import EXAMPLES, ROOT
from tests.rails.quick_start import Step, Terminal, steps
from tests.rails.relay_process import running
from tests.servers.base import LOCALHOST, wait_until
from tests.servers.postgres import new_cluster, with_database
from tests.servers.rails import NEWEST, POSTGRES_VERSIONS
from tests.servers.redis import run_redis

EXAMPLE = EXAMPLES / "rails-sidekiq"
INSTALL, USE, WITH_A_RELAY, [RUN_TESTS] = map(steps, (EXAMPLE / "README.md").read_text().split("\n## ")[1:])
PASSED = "2 runs, 2 assertions, 0 failures, 0 errors"
DEPLOY = ROOT / "docs" / "operations" / "deploy.md"
WARNING = "outbox_relay: jobs or events wait"
VERSION = migrations()[-1].version

STALL_SETTLES = """
create function stall() returns trigger language plpgsql as 'begin perform pg_sleep(600); return null; end';
create trigger stall before delete on relay.outbox for each row execute function stall()
"""


@pytest.fixture(scope="module")
def installed(ruby) -> Iterator[Terminal]:
    """The application after the steps that install the gem from a git URL."""
    ruby.at("repository")(
        "git init -q && git add . && git -c user.name=test -c user.email=test@example.com commit -qm gem"
    )
    for folder in ("app", "test"):
        shutil.copytree(EXAMPLE / folder, ruby.folder / folder)
    # A cluster of its own: the application chooses the names of its databases.
    with new_cluster(POSTGRES_VERSIONS[ruby.suite]) as cluster, cluster.run(), run_redis("redis:7.0") as server:
        shell = ruby.at(PGHOST=LOCALHOST, PGPORT=str(cluster.port), PGUSER="postgres", REDIS_URL=server.url)
        with Terminal(shell, cluster.url("shop_development")) as terminal:
            for step in INSTALL:
                terminal.take(step)
            yield terminal


@pytest.fixture
def shop(installed) -> Iterator[Terminal]:
    """A copy of its files, without a test database."""
    name = f"shop-{uuid4().hex[:8]}"
    shutil.copytree(installed.shell.folder, installed.shell.folder.with_name(name))
    execute(installed.database_url, "delete from relay.relays")  # those that an earlier test has killed
    execute(installed.database_url, "drop database if exists shop_test with (force)")
    execute(installed.database_url, "create database shop_test")
    with Terminal(installed.shell.at(f"../{name}"), installed.database_url) as terminal:
        yield terminal


def execute(url, sql):
    """The first column of the statement's rows."""
    with psycopg.connect(url, autocommit=True) as connection:
        cursor = connection.execute(sql)
        return [row[0] for row in cursor] if cursor.description else []


def edit(shop, path, old, new):
    file = shop.shell.folder / path
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new, 1))


def configure(shop, line):
    edit(shop, "config/application.rb", "Rails::Application\n", f"Rails::Application\n    {line}\n")


def mails(shop):
    """How many mails each recipient got."""
    files = (shop.shell.folder / "tmp" / "mails").glob("*")
    return {file.name.partition("@")[0]: file.read_text().count("Subject: Order") for file in files}


def log(shop):
    return (shop.shell.folder / "log" / "development.log").read_text()


def order(shop, name):
    shop.shell(f"""bin/rails runner 'Order.create!(email: "{name}@example.com")'""")


@pytest.mark.timeout(300)
@pytest.mark.long
def test_quick_start_sends_the_committed_mail_with_only_ruby_also_after_a_reset(shop):
    for step in (*USE, RUN_TESTS):
        shop.take(step)
    assert PASSED in shop.output
    wait_until(lambda: mails(shop) == {"yes": 1}, what="the mail of the committed order")
    shop.close()
    for step in WITH_A_RELAY:
        shop.take(step)
    assert execute(shop.database_url, "select kind from relay.outbox") == []
    shop.take(Step("bin/dev &"))
    wait_until(lambda: mails(shop) == {"yes": 1, "relayed": 1}, what="the mail that the relay has delivered")
    shop.shell("bin/rails db:reset")
    order(shop, "reset")
    wait_until(lambda: mails(shop) == {"yes": 1, "relayed": 1, "reset": 1}, what="the mail after the reset")
    assert WARNING not in log(shop)


@pytest.mark.long
def test_a_teammate_starts_from_bin_setup(shop):
    shop.shell("bin/rails db:drop && bin/setup")
    shop.take(Step("bin/dev &"))
    order(shop, "new")
    wait_until(lambda: mails(shop) == {"new": 1}, what="the mail")


@pytest.mark.long
def test_reset_beside_a_relay_applies_its_configuration_again(shop):
    shop.relay("apply", REDIS_URL=shop.shell.env["REDIS_URL"])
    shop.start_relay()
    wait_until(lambda: execute(shop.database_url, "select 1 from relay.live_relays"), what="the relay")
    assert json.loads(shop.with_relay("bin/rails db:reset").splitlines()[-1])[0] == ["apply"]


@pytest.mark.long
def test_the_procfile_delivers_and_the_log_warns_while_it_does_not_run(shop):
    procfile = dict(re.findall(r"^(\w+): (.*)", DEPLOY.read_text().partition("```yaml\n# Procfile")[2], re.M)[:4])
    edit(shop, "config/environments/development.rb", "development_relay = true", "development_relay = false")
    order(shop, "waited")
    assert log(shop).count(WARNING) == 1
    for command in procfile["release"].split(" && ")[1:]:
        arguments, variables = shop.binstub(command)
        shop.relay(*arguments, **variables)
    arguments, variables = shop.binstub(procfile["relay"])
    assert arguments == ["run"]
    with running(shop.relay, **variables), shop.shell.sidekiq(procfile["sidekiq"]):
        wait_until(lambda: mails(shop) == {"waited": 1}, what="the mail")
        order(shop, "served")
    assert log(shop).count(WARNING) == 1


@pytest.mark.long
def test_bin_relay_takes_the_settings_of_rails_and_sidekiq(shop):
    edit(shop, "config/database.yml", "  encoding: unicode\n", """  encoding: unicode\n  password: "it's \\\\ a"\n""")
    (shop.shell.folder / "config" / "initializers" / "sidekiq.rb").write_text(
        'Sidekiq.configure_client { |one| one.redis = { url: "rediss://127.0.0.1:1/3", password: "p@ss/ w" } }'
    )
    _, variables = shop.binstub("bin/relay status")
    assert conninfo_to_dict(variables["RELAY_DATABASE_URL"]) == {"dbname": "shop_development", "password": "it's \\ a"}
    assert re.fullmatch(r"rediss://(default)?:p%40ss%2F%20w@127.0.0.1:1/3", variables["REDIS_URL"])
    assert "not on the PATH" in shop.shell.run("bin/relay status").stdout


@pytest.mark.long
def test_each_committed_mail_is_sent_once_while_the_relay_is_killed(shop):
    url = shop.database_url
    edit(shop, "config/environments/development.rb", "development_relay = true", "development_relay = false")
    shop.relay("apply", REDIS_URL=shop.shell.env["REDIS_URL"])
    shop.start_relay()
    shop.take(Step("bin/dev &"))

    # Killed at the worst moment: the job is in Redis, and the outbox does not know it yet.
    execute(url, STALL_SETTLES)
    order(shop, "pushed")
    stalled = "select pid from pg_stat_activity where wait_event = 'PgSleep'"
    wait_until(lambda: execute(url, stalled) and mails(shop).get("pushed"), what="a pushed job that is not settled")
    shop.relay_process.kill()
    shop.relay_process.wait()
    execute(url, f"select pg_terminate_backend(pid) from ({stalled}) stalled")
    execute(url, "drop function stall cascade")
    order(shop, "meanwhile")
    assert execute(url, "select count(*) from relay.outbox") == [2]

    execute(url, "update relay.claims set locked_until = now()")  # instead of waiting for the lease to end
    shop.start_relay()
    wait_until(lambda: execute(url, "select count(*) from relay.outbox") == [0], what="an empty outbox")
    with redis.Redis.from_url(shop.shell.env["REDIS_URL"]) as client:
        wait_until(lambda: not client.exists("queue:default"), what="an empty queue")
    shop.close()  # Sidekiq finishes the jobs that it has fetched.
    assert mails(shop) == {"pushed": 1, "meanwhile": 1}
    assert execute(url, "select count(*) from relay.dead") == [0]


def test_tests_pass_on_a_database_from_structure_sql(shop):
    configure(shop, "config.active_record.schema_format = :sql")
    (shop.shell.folder / "db" / "outbox_relay.sql").unlink()
    (shop.shell.folder / "db" / "schema.rb").unlink()
    for step in (Step("bin/rails db:schema:dump"), RUN_TESTS):
        shop.take(step)
    assert PASSED in shop.output


@pytest.mark.long
def test_schema_rb_refuses_an_older_sql_file(shop):
    edit(
        shop,
        "db/schema.rb",
        f"create_outbox_relay version: {VERSION}\n",
        f"create_outbox_relay version: {VERSION + 1}\n",
    )
    done = shop.shell.run("bin/rails db:test:prepare")
    assert done.returncode != 0
    assert f"has version {VERSION}, but schema.rb needs {VERSION + 1}; run `relay migrate --sql >" in done.stdout


@pytest.mark.long
def test_missing_sql_file_is_named(shop):
    (shop.shell.folder / "db" / "outbox_relay.sql").write_text("")  # as a shell leaves it when `relay` is not found
    assert "outbox_relay.sql is missing or incomplete; run `relay" in shop.shell.run("bin/rails db:test:prepare").stdout


@pytest.mark.long
def test_schema_loads_twice_and_migrations_roll_back(shop):
    in_test = shop.shell.at(RAILS_ENV="test")
    in_test("bin/rails db:schema:load && bin/rails db:schema:load")
    in_test("""bin/rails runner 'OutboxRelay.publish("kept", {})' && bin/rails db:migrate:redo STEP=2""")
    url = with_database(shop.database_url, "shop_test")
    assert execute(url, "select kind from relay.outbox") == ["kept"]
    assert f"up to date: version {VERSION}" in shop.relay("migrate", "--check", RELAY_DATABASE_URL=url)


@pytest.mark.long
def test_parallel_tests_get_the_schema_in_each_database(shop):
    shop.take(Step('gem "minitest", "< 6"\n', path="Gemfile"))  # The workers of Rails 7.2 fail with Minitest 6.
    assert PASSED in shop.shell.at(PARALLEL_WORKERS="2")("bundle update minitest && bin/rails test")
    assert execute(with_database(shop.database_url, "shop_test-1"), "select relay.schema_version()") == [VERSION]


@pytest.mark.long
def test_structure_sql_with_a_search_path(shop):
    edit(shop, "config/database.yml", "  encoding: unicode\n", "  encoding: unicode\n  schema_search_path: public\n")
    configure(shop, "config.active_record.dump_schemas = :all")
    test_tests_pass_on_a_database_from_structure_sql(shop)


@pytest.mark.long
def test_rspec_rails_with_the_gem_from_a_path(shop):
    gemfile = shop.shell.folder / "Gemfile"
    path = f'path: "{shop.shell.env["HOME"]}/repository/clients/ruby"\ngem "rspec-rails"'
    gemfile.write_text(re.sub(r'git: ".*"', path, gemfile.read_text()))
    shop.shell("bundle install && bin/rails generate rspec:install")
    (shop.shell.folder / "spec" / "order_spec.rb").write_text("""
        require "rails_helper"
        require "outbox_relay/rspec"
        RSpec.describe Order do
          it { expect { Order.create!(email: "a@example.com") }.to write_outbox_job(ActionMailer::MailDeliveryJob) }
          it { expect { Order.create!(email: "a@example.com") }.to have_enqueued_mail(OrderMailer, :receipt) }
        end
    """)
    assert "2 examples, 0 failures" in shop.shell("bundle exec rspec")


@pytest.mark.long
def test_generator_replaces_sidekiq_and_the_defaults_of_rails_8_and_names_other_adapters(shop):
    edit(shop, "config/application.rb", ":outbox_relay", '"sidekiq"')
    for name, adapter in {"development": ":inline", "production": ":solid_queue"}.items():
        line = f"configure do\n  config.active_job.queue_adapter = {adapter} # ours\n"
        edit(shop, f"config/environments/{name}.rb", "configure do\n", line)
    edit(shop, "relay.toml", "[sinks.sidekiq]", "[sinks.edited]")
    (shop.shell.folder / "bin" / "dev").write_text('#!/usr/bin/env ruby\nexec "./bin/rails", "server", *ARGV\n')
    (shop.shell.folder / "Procfile.dev").write_text("web: bin/rails server\ncss: bin/rails tailwindcss:watch")
    output = shop.shell("bin/rails generate outbox_relay:install")
    assert "Procfile.dev" in (shop.shell.folder / "bin" / "dev").read_text()
    assert re.findall(r"^\w+", (shop.shell.folder / "Procfile.dev").read_text(), re.M) == ["web", "css", "sidekiq"]
    assert "config/environments/development.rb:" in output
    adapters = {
        file.stem: re.findall(r"^ *config.active_job.queue_adapter = (\S+(?: # ours)?)", file.read_text(), re.MULTILINE)
        for file in (shop.shell.folder / "config").rglob("*.rb")
    }
    assert {name: found for name, found in adapters.items() if found} == {
        "application": [":outbox_relay"],
        "development": [":inline # ours"],
        "production": [":outbox_relay # ours"],
        "test": [":test"],
    }
    assert "[sinks.edited]" in (shop.shell.folder / "relay.toml").read_text()
    assert len(list(shop.shell.folder.glob("db/migrate/*outbox_relay*"))) == 1


@pytest.mark.long
def test_another_adapter_is_named_in_the_log(shop):
    edit(shop, "config/application.rb", ":outbox_relay", ":sidekiq")
    shop.shell("bin/rails runner 1")
    assert "queue adapter is :sidekiq" in log(shop)


@pytest.mark.long
@pytest.mark.parametrize("ruby", [NEWEST], indirect=True)
def test_sentry_rails_leaves_an_error_to_sentry_sidekiq(shop):
    shop.take(Step('gem "sentry-rails"\ngem "sentry-sidekiq"\n', path="Gemfile"))
    (shop.shell.folder / "config" / "initializers" / "sentry.rb").write_text("""
        Sentry.init do |config|
          config.dsn = "http://key@127.0.0.1:1/1"
          config.transport.transport_class = Sentry::DummyTransport
          config.background_worker_threads = 0
        end
    """)
    script = """
        class FailingJob < ApplicationJob; def perform = raise(IOError); end
        FailingJob.perform_now rescue nil
        reports = [Sentry.get_current_client.transport.events.size]
        FailingJob.queue_adapter = :inline
        FailingJob.perform_now rescue nil
        puts "reports: #{reports << Sentry.get_current_client.transport.events.size}"
    """
    assert "reports: [0, 1]" in shop.shell.at(SCRIPT=script)('bundle install && bin/rails runner "$SCRIPT"')


@pytest.mark.long
def test_second_database_gets_its_own_outbox(shop):
    lines = [
        f"{environment}:\n"
        f"  primary: {{adapter: postgresql, database: shop_{environment}}}\n"
        f"  billing: {{adapter: postgresql, database: billing_{environment}, migrations_paths: db/billing_migrate}}\n"
        f"  legacy: {{adapter: postgresql, database: legacy_{environment}, migrations_paths: db/legacy_migrate}}\n"
        for environment in ("development", "test")
    ]
    (shop.shell.folder / "config" / "database.yml").write_text("".join(lines))
    shop.shell("bin/rails generate outbox_relay:install --database billing")
    shop.shell("bin/rails db:create db:migrate && bin/rails db:test:prepare")
    has_outbox = "select to_regclass('relay.outbox') is not null"
    names = ("billing_development", "billing_test", "shop_test", "legacy_development", "legacy_test")
    found = [execute(with_database(shop.database_url, name), has_outbox)[0] for name in names]
    assert found == [True, True, True, False, False]


@pytest.mark.long
def test_the_way_back_keeps_a_scheduled_job_and_its_time(shop):
    url = {"REDIS_URL": shop.shell.env["REDIS_URL"]}
    shop.relay("apply", **url)
    shop.shell("""bin/rails runner '
        Order.insert({ email: "later@example.com", created_at: Time.now, updated_at: Time.now })
        OrderMailer.receipt(Order.last).deliver_later(wait_until: Time.at(4_000_000_000))'""")
    shop.relay("messages", "hand-over", "--sink", "sidekiq", "--yes", **url)
    shop.relay("run", "--drain", **url)
    assert execute(shop.database_url, "select count(*) from relay.outbox") == [0]
    shop.shell("bin/rails destroy outbox_relay:install && sed -i /outbox_relay/d Gemfile && bundle install")
    assert shop.shell.run("grep -ril 'outbox.\\?relay' app bin config db").stdout == ""
    shop.shell("bin/rails db:test:prepare")
    script = 'require "sidekiq/api"; Sidekiq::ScheduledSet.new.each { |job| p job.at.to_i; job.add_to_queue }'
    assert "4000000000" in shop.shell(f"bin/rails runner '{script}'")
    with shop.shell.sidekiq("bundle exec sidekiq"):
        wait_until(lambda: mails(shop) == {"later": 1}, what="the mail")
