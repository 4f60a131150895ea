"""The examples for TypeScript, Go and Java, run as their READMEs say."""

from __future__ import annotations

import json
import re
import shutil
from contextlib import closing
from pathlib import Path

import pytest
from psycopg.conninfo import conninfo_to_dict

from relay.database import migrations
from relay.database.connection import Database
from release.schema_script import schema_script
from tests.harness.examples import Example
from tests.integration.adopt.bridge.conftest import PAGE
from tests.servers.base import autocommit, cache_dir, wait_until
from tests.servers.packages import CHEAP_JAVA, apt_install

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200)]  # The first time, they download and compile.


class Project(Example):
    """An example in a checkout in which `make dist` has built the SQL file."""

    def __init__(self, root: Path, url: str, name: str, brokers: str = "") -> None:
        addresses = {"localhost:9092": brokers} if brokers else None
        super().__init__(name, root, addresses, DATABASE_URL=url, TEST_DATABASE_URL=url, RELAY_DATABASE_URL=url)
        self.url = url
        (root / "dist").mkdir()
        (root / "dist" / "outbox-relay-1.2.3.sql").write_text(schema_script("1.2.3"), encoding="utf-8")

    def prepare_npm(self) -> None:
        if not shutil.which("npm"):
            apt_install("nodejs", "npm")
        options = {"ignore_scripts": "true", "prefer_offline": "true", "audit": "false", "fund": "false"}
        self.env |= {f"npm_config_{name}": value for name, value in options.items()}

    def check_types(self) -> None:
        self.run("npx tsc --noEmit --strict --skipLibCheck --module nodenext --target es2022 src/*.ts")

    def assert_schema_is_complete(self) -> None:
        with closing(Database(self.url)) as database:
            assert (migrations.missing(database.query), migrations.unfinished(database.query)) == ([], [])


PAID = r"paid order=43 trace=(?!0{32})([0-9a-f]{32})"
RECEIVED = r"received order\.paid order=43 trace=(\w+) message_id=[0-9a-f-]{36}"


def printed(program, pattern):
    """Wait until a background program has printed a match of `pattern`, and return the match."""
    try:
        wait_until(lambda: re.search(pattern, program.log.read_text()), timeout=400, interval=0.5, what=pattern)
    except TimeoutError as error:
        error.add_note(program.tail())
        raise
    return re.search(pattern, program.log.read_text())


def test_drizzle(tmp_path, database_url, kafka):
    project = Project(tmp_path, database_url, "typescript-drizzle", kafka.bootstrap)
    project.prepare_npm()
    *test, consume, apply, pay, deliver = project.commands
    assert re.search(r"\bpass 2\b", project.run(*test))
    with project.start(consume) as consumer:
        printed(consumer, "listening")
        assert re.search(PAID, project.run(apply, pay, deliver))[1] == printed(consumer, RECEIVED)[1]
        # librdkafka sends a small record uncompressed, which would hide a codec that KafkaJS lacks.
        compressible = f"""relay publish order.paid '{{"id": 44, "note": "{"x" * 5000}"}}'"""
        project.run(compressible, deliver)
        printed(consumer, "order=44")
        project.run("""sed -i 's/^client = {/& "compression.type" = "lz4",/' relay.toml""", compressible, deliver)
        printed(consumer, "LZ4 compression not implemented")
    project.run("npx drizzle-kit push --force")
    project.assert_schema_is_complete()
    outer = 'import { drizzle } from "drizzle-orm/node-postgres";\nimport { pay } from "./shop.js";\n'
    (project.folder / "src/outer.ts").write_text(outer + '// @ts-expect-error\npay(drizzle(""), 42);\n')
    project.check_types()


def test_kafkajs_reads_the_records_of_a_new_bridge(tmp_path, database_url, kafka):
    project = Project(tmp_path, database_url, "typescript-drizzle", kafka.bootstrap)
    project.prepare_npm()
    install, *_, consume, _, _, _ = project.commands
    topic = kafka.new_topic()
    project.run(install, f"sed -i 's/\"shop-drizzle/\"{topic}/' src/consumer.ts")
    with autocommit(database_url) as conn:
        conn.execute(PAGE["Events to Kafka"]["sql"].encode())
        # librdkafka sends a small record uncompressed, which would hide a codec that KafkaJS lacks.
        payload = json.dumps({"id": 45, "note": "x" * 5000})
        conn.execute("insert into outbox values (1, %s, '45', %s)", [topic, payload])
    with project.start(consume) as consumer:
        printed(consumer, "listening")
        init = f"relay init --table outbox --kafka {kafka.bootstrap} --yes --set takeover_wait=0"
        project.run("rm relay.toml", init, "relay run --drain")
        printed(consumer, "order=45")


def test_prisma(tmp_path, database_url):
    project = Project(tmp_path, database_url, "typescript-prisma")
    # Otherwise Prisma reports its use, and downloads the engine for migrations from a server of its own.
    project.env |= {"CHECKPOINT_DISABLE": "1", "PRISMA_SCHEMA_ENGINE_BINARY": shutil.which("false")}
    project.prepare_npm()
    if not shutil.which("psql"):
        apt_install("postgresql-client")
    assert re.search(r"\bpass 2\b", project.run(*project.commands))
    project.assert_schema_is_complete()
    project.check_types()


def test_go(tmp_path, database_url):
    if not shutil.which("go"):
        apt_install("golang-go")
    project = Project(tmp_path, database_url, "go")
    project.env |= {"GOMODCACHE": str(cache_dir() / "go" / "mod"), "GOCACHE": str(cache_dir() / "go" / "build")}
    project.env["GOFLAGS"] = "-count=1"
    assert "--- PASS" in project.run(*project.commands)
    project.assert_schema_is_complete()
    for mode in ("exec", "simple_protocol"):
        project.env["TEST_DATABASE_URL"] = f"{database_url}?default_query_exec_mode={mode}"
        assert "--- PASS" in project.run(project.commands[-1])


def test_java(tmp_path, database_url, kafka):
    if not shutil.which("mvn"):
        apt_install("maven", "default-jdk-headless")
    project, info = Project(tmp_path, database_url, "java", kafka.bootstrap), conninfo_to_dict(database_url)
    project.env |= {
        "SPRING_DATASOURCE_URL": f"jdbc:postgresql://{info['host']}:{info['port']}/{info['dbname']}",
        "SPRING_DATASOURCE_USERNAME": info["user"],
        "SPRING_DATASOURCE_PASSWORD": info.get("password", ""),
        "JDK_JAVA_OPTIONS": " ".join(CHEAP_JAVA),
    }
    *build, start, deliver = project.commands
    assert "Tests run: 3, Failures: 0, Errors: 0, Skipped: 0" in project.run(*build)
    with project.start(start) as shop:
        trace_id = printed(shop, PAID)[1]
        project.run(deliver)
        assert printed(shop, RECEIVED)[1] == trace_id
        project.run("""relay publish order.paid '{"id": 44}'""", deliver)
        printed(shop, "No type information in headers")
    default_type = "--spring.kafka.consumer.properties.spring.json.value.default.type=shop.OrderPaid"
    with project.start(f"java -jar target/shop.jar {default_type}") as shop:
        printed(shop, "received order.paid order=44")
    project.assert_schema_is_complete()
