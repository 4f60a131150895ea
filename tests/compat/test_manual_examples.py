"""The examples in the manual of 1.25.2 do with today's product what they did with that release."""

import subprocess
import textwrap
from contextlib import suppress
from uuid import uuid4

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from tests.compat.deployment import Deployment
from tests.compat.releases import DOCUMENTED, TREE, install
from tests.harness.examples import Example
from tests.harness.markdown import BLOCK
from tests.integration.adopt.bridge.conftest import JOB_OPTIONS
from tests.servers.postgres import new_database

pytestmark = pytest.mark.timeout(600)

APPLICATION = """
create table orders (id bigint primary key, status text);
create table accounts (id bigint primary key, balance integer);
create table outbox (id uuid default gen_random_uuid(), aggregatetype text, aggregateid text, type text, payload jsonb,
                     topic text, aggregate_id text, published_at timestamptz);
insert into orders values (42, 'new')
"""
USE_TRIGGERS = """
insert into outbox (aggregatetype, aggregateid, type, payload, topic, aggregate_id)
values ('order', '42', 'OrderPaid', '{"id": 42}', 'orders', '43')
"""
MESSAGES = """
select sink, kind, key, body, headers - '{published_at,topic,aggregate_id,aggregateid,type}'::text[],
       dedupe_key, on_duplicate, priority, max_attempts,
       regexp_replace(payload::text, '"at": "[^"]*"', ''), round(extract(epoch from run_at - created_at) / 60)
  from relay.outbox order by id
"""
"""It leaves out the headers that a new capture trigger sends only if it names their columns."""
PYTHON_PAGES = ("writing/python.md", "writing/scheduling.md", "jobs/writing.md")
"""The pages whose programs need only a database."""
PRELUDE = """
import os
from datetime import timedelta
import django, psycopg, relay
from django.conf import settings
from psycopg.conninfo import conninfo_to_dict

info = conninfo_to_dict(os.environ["DATABASE_URL"])
place = {"NAME": info["dbname"], "USER": info["user"], "HOST": info["host"], "PORT": info["port"]}
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **place}})
django.setup()
conn = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
"""


@pytest.fixture(scope="module")
def release():
    return install(DOCUMENTED)


def blocks(pages, *languages):
    """Each block of these languages that uses the product, with the name of its page."""
    for page in pages:
        for language, text in BLOCK.findall(page.read_text()):
            if language in languages and ("relay." in text or "from relay" in text):
                yield page.name, textwrap.dedent(text)


@pytest.fixture
def deployments(release, postgres, tmp_path):
    """The release and the tree, each with a database that it has set up."""
    with new_database(postgres) as old_url, new_database(postgres) as new_url:
        made = [(release, Deployment(release, old_url, tmp_path)), (TREE, Deployment(release, new_url, tmp_path))]
        for version, deployment in made:
            deployment.configure({"orders": {"type": "file"}, "order": {"type": "file", "order": "key"}})
            deployment.must(version, "migrate")
            deployment.must(version, "apply")
            deployment.sql(APPLICATION)
        yield made


def outcome_of_sql(url, text):
    """The messages that a block writes, also through a trigger that it creates; or its error. Nothing is committed."""
    with psycopg.connect(url) as conn, conn.transaction(force_rollback=True):
        try:
            conn.execute(text.replace("begin;", "").replace("commit;", "").encode())
        except psycopg.Error as error:
            return error.sqlstate
        with suppress(psycopg.errors.UndefinedColumn), conn.transaction():
            conn.execute(USE_TRIGGERS)
        return conn.execute(MESSAGES).fetchall()


def test_sql(release, deployments):
    found = list(blocks([release.source / "README.md", *release.source.glob("docs/**/*.md")], "sql", "plpgsql"))
    before, after = ([(name, outcome_of_sql(one.url, text)) for name, text in found] for _, one in deployments)
    assert sum(isinstance(outcome, list) and bool(outcome) for _, outcome in before) > 15
    assert after == before


def test_python(release, deployments, tmp_path):
    """Both versions use the libraries of the tests' environment."""

    def outcome(version, deployment, text):
        deployment.sql("delete from relay.outbox")
        # The name keeps a program from connecting to the example's own address.
        program = f"__name__ = 'shop'\n{PRELUDE}\n{text}"
        environment = {"DATABASE_URL": deployment.url, "PYTHONPATH": str(version.source)}
        argv = [TREE.python, "-P", "-c", program]
        done = subprocess.run(argv, cwd=tmp_path, env=environment, capture_output=True, check=False)
        return done.returncode, deployment.sql(MESSAGES)

    found = list(blocks([release.source / "docs" / page for page in PYTHON_PAGES], "python"))
    before, after = ([(name, outcome(*one, text)) for name, text in found] for one in deployments)
    assert sum(code == 0 and bool(messages) for _, (code, messages) in before) >= 6
    assert after == before


def test_jobs(release, database_url, tmp_path):
    example = Example("python-jobs", tmp_path, {"postgresql:///shop_jobs": database_url}, source=release.source)
    assert "receipt for order 42 in de" in example.run(*example.commands)


def test_a_bridge_to_sidekiq(release, database_url, redis_url, redis_client, tmp_path):
    variables = {"RELAY_DATABASE_URL": database_url, "REDIS_URL": redis_url}
    upgrade_step = {'now()" --yes': f'now()" --send "{JOB_OPTIONS}" --set takeover_wait=0 --yes'}
    example = Example("bridge-to-sidekiq", tmp_path, upgrade_step, source=release.source, **variables)
    assert example.run(*example.commands).count("[43]\n") == 1
    (job,) = redis_client.lrange("queue:default", 0, -1)
    assert b'"args":[42]' in job.replace(b" ", b"")


def test_jobs_in_django(release, database_url, tmp_path):
    database = conninfo_to_dict(database_url)
    variables = {f"PG{name.upper()}": database[name] for name in ("host", "port", "user")}
    addresses = {"shop_django_jobs": database["dbname"]}
    example = Example("django-jobs", tmp_path, addresses, source=release.source, **variables)
    migrate, apply, *_, test = example.commands
    assert "OK" in example.run(migrate, apply, test).splitlines()


def test_events_to_kafka(release, database_url, kafka, tmp_path):
    topic = f"orders-{uuid4().hex}"
    addresses = {"localhost:9092": kafka.bootstrap, '"orders"': f'"{topic}"', "sinks.orders": f"sinks.{topic}"}
    example = Example("events-to-kafka", tmp_path, addresses, source=release.source, RELAY_DATABASE_URL=database_url)
    example.run(*example.commands[:-1])  # The last is a consumer that runs until it is stopped.
    assert [(record.key, record.value) for record in kafka.read(topic)] == [(b"42", b'{"id": 42}')]


@pytest.mark.long
def test_a_cutover_to_kafka(release, database_url, postgres, kafka, tmp_path):
    with new_database(postgres) as billing_url:
        addresses = {"localhost:9092": kafka.bootstrap, "shop-": f"shop-{uuid4().hex}-"}
        addresses |= {"postgresql:///shop_orders": database_url, "postgresql:///shop_billing": billing_url}
        example = Example("table-to-kafka", tmp_path, addresses, source=release.source)
        example.run(*example.commands)
    with psycopg.connect(database_url) as conn:
        waiting = conn.execute("select sink, kind, count(*) from relay.outbox group by 1, 2").fetchall()
    assert waiting == [("events", "order.review", 8)]
