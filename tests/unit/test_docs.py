"""The documents agree with each other, with the tree, and with the code."""

from __future__ import annotations

import ast
import re
import tomllib
from collections.abc import Iterator
from functools import cache
from importlib.metadata import entry_points
from pathlib import Path

import pytest
from pydantic import BaseModel

from relay.cli import COMMANDS
from relay.config.adoptions import AdoptKeys
from relay.config.dashboard import DashboardSettings, User
from relay.config.http import HttpSettings
from relay.config.registry import GROUP, LIBRARIES, load_library, load_sink
from relay.config.settings import DatabaseSettings, LogSettings, Route, RunSettings, SinkKeys
from relay.config.watchdog import Rule, WatchdogSettings
from relay.telemetry.metrics import Metrics
from relay.telemetry.stats_gauges import METRICS
from release.command_reference import with_commands
from tests.unit.commands.test_cli import call
from tests.unit.configured import write

ROOT = Path(__file__).parents[2]
DOCUMENTS = [ROOT / name for name in ("README.md", "CONTRIBUTING.md", "CHANGELOG.md")] + sorted(
    ROOT.glob("docs/**/*.md")
)
CONFIGURATION = "docs/reference/configuration.md"
TYPES = (
    "redis-stream",
    "sidekiq",
    "celery",
    "kafka",
    "rabbitmq",
    "nats",
    "sqs",
    "sns",
    "bullmq",
    "http",
    "local",
    "memory",
)
LOG_METHODS = {f"log.{level}" for level in ("debug", "info", "warning", "error", "exception", "critical")}

BLOCK = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
LINK = re.compile(r"\]\(([^)\s]+)\)")
HEADING = re.compile(r"^#+ +(.+)$", re.MULTILINE)
REFERENCE = re.compile(r"(?:(?<![\w/])docs/|relay docs (?=\S+\.md))([\w/-]++(?:\.md)?+(?:#[\w-]+)?)(?![#{])")
NAME = re.compile(r"`([\w./*-]+(?:\.(?:py|sql|lua|toml|md)|/))`")


def called(document: Path) -> str:
    return str(document.relative_to(ROOT))


def prose(document: Path) -> str:
    """Without its blocks of code."""
    return BLOCK.sub("", document.read_text())


def section(document: str, title: str) -> str:
    """What stands under a heading, up to the next one of any level."""
    return (ROOT / document).read_text().partition(f"# {title}\n")[2].partition("\n#")[0]


@cache
def anchors(document: Path) -> set[str]:
    """As GitHub makes them of the headings."""
    return {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in HEADING.findall(prose(document))}


def links() -> Iterator[tuple[Path, str]]:
    for document in DOCUMENTS:
        for link in LINK.findall(prose(document)):
            if "://" not in link:
                yield document, link


def leads_somewhere(document: Path, link: str) -> bool:
    name, _, anchor = link.partition("#")
    target = document.parent / name if name else document
    return target.exists() and (not anchor or anchor in anchors(target))


def test_every_link_leads_somewhere() -> None:
    found = list(links())
    assert found
    assert [(called(document), link) for document, link in found if not leads_somewhere(document, link)] == []


def test_every_page_can_be_reached_from_the_readme() -> None:
    reached, new, found = set(), {ROOT / "README.md"}, list(links())
    while new:
        reached |= new
        new = {(document.parent / link.partition("#")[0]).resolve() for document, link in found if document in new}
        new -= reached
    assert set(ROOT.glob("docs/**/*.md")) <= reached


def test_no_link_leaves_the_manual() -> None:
    """The site and the package have only docs/."""
    manual = ROOT / "docs"
    targets = {(document.parent / link).resolve() for document, link in links() if manual in document.parents}
    assert [target for target in targets if not target.is_relative_to(manual)] == []


def test_the_navigation_links_to_every_page() -> None:
    listed = re.findall(r": (\S+\.md)$", (ROOT / "mkdocs.yml").read_text(), re.MULTILINE)
    assert {ROOT / "docs" / page for page in listed} == set(ROOT.glob("docs/**/*.md"))


def configurations() -> Iterator[object]:
    for document in DOCUMENTS:
        for number, (language, text) in enumerate(BLOCK.findall(document.read_text())):
            if language == "toml":
                yield pytest.param(text, id=f"{called(document)}-{number}")


@pytest.mark.parametrize("text", list(configurations()))
def test_configuration_is_right(text: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    parts = tomllib.loads(text)
    if "sinks" not in parts:
        return  # a part of one, such as a few routes
    if "database" not in parts:
        monkeypatch.setenv("RELAY_DATABASE_URL", "postgresql://relay@db/app")
    for variable in re.findall(r"\$\{(\w+)\}", text):
        monkeypatch.setenv(variable, "whsec_" + "A" * 32 if "WEBHOOK" in variable else "something or other")
    assert call("--config", str(write(tmp_path, text)), "config", "check") == 0


@pytest.mark.parametrize("kind", TYPES)
def test_every_key_of_a_sink_type_is_documented(kind: str) -> None:
    rows = re.split(r"^\| `(?=[\w-]+` \|)", section(CONFIGURATION, "`[sinks.NAME]`"), flags=re.MULTILINE)
    (own,) = (row for row in rows if row.startswith(f"{kind}` "))
    assert [key for key in load_sink(kind).Options.model_fields if f"`{key}`" not in own] == []


def test_no_sink_type_is_forgotten() -> None:
    ours = {entry.name for entry in entry_points(group=GROUP) if entry.value.startswith("sinks.")}
    assert ours == set(TYPES)


@pytest.mark.parametrize(
    ("title", "model"),
    [
        ("`[database]`", DatabaseSettings),
        ("`[sinks.NAME]`", SinkKeys),
        ("`[[routes]]`", Route),
        ("`[adopt.NAME]`", AdoptKeys),
        ("`[run]`", RunSettings),
        ("`[log]`", LogSettings),
        ("`[http]`", HttpSettings),
        ("`[dashboard]`", DashboardSettings),
        ("`[dashboard.users.NAME]`", User),
        ("`[watchdog]`", WatchdogSettings),
        ("`[[watchdog.rules]]`", Rule),
    ],
)
def test_every_key_is_documented(title: str, model: type[BaseModel]) -> None:
    text = section(CONFIGURATION, title)
    keys = [field.alias or key for key, field in model.model_fields.items()]
    assert [key for key in keys if f"`{key}`" not in text] == []


def test_every_library_and_its_keys_are_documented() -> None:
    text = section(CONFIGURATION, "`[adopt.NAME]`")
    ours = [entry.name for entry in entry_points(group=LIBRARIES) if entry.value.startswith("relay.")]
    assert ours
    wanted = {name: [name, *load_library(name).Options.model_fields] for name in ours}
    assert [(name, key) for name, keys in wanted.items() for key in keys if f"`{key}`" not in text] == []


def test_every_command_is_documented() -> None:
    text = with_commands((ROOT / "docs/reference/cli.md").read_text())
    assert [name for name in [*COMMANDS, "dead requeue"] if f"## relay {name}\n" not in text] == []


def test_every_reference_from_the_code_leads_somewhere() -> None:
    """Error messages, alerts and comments name pages as `docs/PAGE.md` or `relay docs PAGE.md`."""
    suffixes = {".py", ".sql", ".lua", ".toml", ".yml", ".json", ".html"}
    files = [path for top in ("relay", "sinks", "sql") for path in (ROOT / top).rglob("*") if path.suffix in suffixes]
    found = [(called(path), link) for path in files for link in REFERENCE.findall(path.read_text())]
    assert found
    assert [one for one in found if not leads_somewhere(ROOT / "docs/index.md", one[1])] == []


def test_the_documented_metrics_are_those_that_exist() -> None:
    suffixes = {"counter": "_total", "info": "_info"}
    known = {one.name + suffixes.get(one.type, "") for one in Metrics().registry.collect()} | set(METRICS)
    rows = [
        line for line in (ROOT / "docs/reference/metrics.md").read_text().splitlines() if line.startswith("| `relay_")
    ]
    assert set(re.findall(r"`(relay_\w+)", "\n".join(rows))) == known


def log_calls() -> Iterator[tuple[str, str | None]]:
    """Where the relay and the sinks log, and the event's code."""
    for path in sorted([*(ROOT / "relay").rglob("*.py"), *(ROOT / "sinks").rglob("*.py")]):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Call) and ast.unparse(node.func) in LOG_METHODS:
                values = {keyword.arg: keyword.value for keyword in node.keywords}
                extra = ast.literal_eval(values.get("extra", ast.Dict([], [])))
                yield (
                    f"{called(path)}:{node.lineno}",
                    ast.literal_eval(values.get("code", ast.Constant(extra.get("code")))),
                )


def test_every_log_event_has_a_documented_code() -> None:
    """People filter and alert by it. The same goes for one in the documentation that nothing logs any more."""
    text = section("docs/reference/log-events.md", "Log codes")
    documented = set(re.findall(r"`([a-z]+(?:_[a-z]+)+)`", text)) - {"message_id"}
    codes = dict(log_calls())
    assert codes
    assert [place for place, code in codes.items() if code not in documented] == []
    assert documented == set(codes.values())


def named(text: str) -> Iterator[Path]:
    """The files and folders that a text names; a bare name is in the folder of the one before it in its item."""
    for block in re.split(r"\n(?=\||- |\d+\. |\n)", text):
        folder = ROOT
        for name in NAME.findall(block):
            if "NAME" in name:
                continue
            found = list(ROOT.glob(name) if "/" in name else folder.glob(name)) or list(ROOT.glob(name))
            assert found, f"{name}: there is no such file"
            yield from found
            folder = found[0] if name.endswith("/") else found[0].parent


def test_what_contributing_names_is_there() -> None:
    assert list(named((ROOT / "CONTRIBUTING.md").read_text()))
