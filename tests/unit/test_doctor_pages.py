"""Every finding of `relay doctor` has its section in the manual, and every section and statement has its finding."""

from __future__ import annotations

from relay.commands.docs import find_text, read_pages, sections
from relay.doctor.checks import CATALOG_TOPICS, TABLE_TOPIC
from relay.doctor.kinds import KINDS
from relay.statements import statement_names
from sinks.doctor import Kind
from sinks.http import doctor as http
from sinks.kafka import doctor as kafka
from sinks.large_payloads import doctor as storage
from sinks.nats import doctor as nats
from sinks.rabbitmq import doctor as rabbitmq
from sinks.redis import doctor as redis
from sinks.redis.bullmq import doctor as bullmq
from sinks.sns import doctor as sns
from sinks.sqs import doctor as sqs

ALL = {
    *KINDS.values(),
    *(
        one
        for module in (redis, kafka, rabbitmq, nats, sqs, http, sns, bullmq, storage)
        for one in vars(module).values()
        if type(one) is Kind
    ),
}


def test_codes_are_unique() -> None:
    assert len({kind.code for kind in ALL}) == len(ALL) > len(KINDS)


def test_each_code_has_its_section_and_each_section_its_code() -> None:
    documented = {
        f"docs/{name}.md#{section.anchor}"
        for name, text in read_pages().items()
        if name.startswith("reference/doctor/") and not name.endswith("/index")
        for section in list(sections(text))[1:]
    }
    assert {kind.page for kind in ALL} == documented


def test_each_section_gives_the_level_of_its_code() -> None:
    assert [kind.code for kind in ALL if f"({kind.level})" not in find_text(kind.page)] == []


def test_each_statement_is_named_as_its_code() -> None:
    names = {name.rpartition("/")[2] for topic in (*CATALOG_TOPICS, TABLE_TOPIC) for name in statement_names(topic)}
    assert names
    assert names <= KINDS.keys()
