"""librdkafka's lines in the relay's log."""

from __future__ import annotations

import logging
from typing import Any

import pytest
from confluent_kafka import Producer

from sinks.kafka.errors import LibraryLog
from tests.harness.facts import Facts
from tests.servers.base import wait_until


def lines(caplog: pytest.LogCaptureFixture) -> list[tuple[int, str]]:
    return [(record.levelno, record.getMessage()) for record in caplog.records if record.name == "sinks.kafka"]


def test_line_keeps_its_level_and_comes_once_a_while(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("DEBUG", "sinks.kafka")
    library = LibraryLog(every_s=3600)
    for number in range(50):
        for level in (logging.ERROR, logging.INFO, logging.DEBUG):
            library.log(level, "%s [%s] %s", "FAIL", f"outbox-relay-a#producer-{number}", "refused")
    library.log(logging.ERROR, "%s [%s] %s", "FAIL", "outbox-relay-b#producer-1", "refused")
    library.log(logging.ERROR, "%s [%s] %s", "TIMEOUT", "outbox-relay-a#producer-1", "no answer")
    library.log(logging.ERROR, "a line of another form")
    levels = [level for level, _ in lines(caplog)]
    assert levels.count(logging.ERROR) == 4
    assert levels.count(logging.INFO) == 1
    assert levels.count(logging.DEBUG) == 50  # asked for by the option `debug`


def test_what_was_left_out_is_counted(caplog: pytest.LogCaptureFixture) -> None:
    library, told = LibraryLog(every_s=0.2), 0

    def tell() -> int:
        nonlocal told
        told += 1
        library.log(logging.ERROR, "%s [%s] %s", "FAIL", "a#producer-1", "refused")
        return len(lines(caplog)) == 2

    wait_until(tell)
    left_out = told - 2
    assert left_out > 0
    assert lines(caplog)[1][1] == Facts(f"FAIL [a#producer-1] refused ... {left_out} more")


def test_librdkafka_hands_its_lines_over_in_that_form(caplog: pytest.LogCaptureFixture) -> None:
    class Counting(LibraryLog):
        failures = 0

        def log(self, level: int, message: str, *arguments: Any) -> None:
            self.failures += arguments[:1] == ("FAIL",)
            super().log(level, message, *arguments)

    library = Counting()
    producer = Producer({"bootstrap.servers": "127.0.0.1:1", "client.id": "it", "logger": library})

    def has_failed_again() -> bool:
        producer.poll(0.1)
        return library.failures >= 2

    wait_until(has_failed_again, what="two lines of librdkafka")
    ((level, text),) = lines(caplog)
    assert level == logging.ERROR
    assert text.startswith("FAIL [it#producer-")
