"""Every name in the manual of 1.25.2 still works, unless `exceptions.py` lists it with its upgrade step."""

import json
import re
import shlex
import subprocess
import sys
from contextlib import suppress
from importlib import import_module
from pathlib import Path

import click
import griffe
import psycopg
import pytest
import tomlkit

import relay.cli
from relay.commands import docs
from relay.errors import UsageError
from tests.compat.deployment import install_plugins
from tests.compat.exceptions import EXCEPTIONS
from tests.compat.releases import DOCUMENTED, ROOT, TREE, install
from tests.harness.examples import commands

TOML = re.compile(r"^ *```toml\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
SETTINGS_WITHOUT_EXAMPLE = {
    "keys of order without it": '[sinks.a]\ntype = "memory"\nshards = 8\nstrict = true\nafter_dead = "block"',
    "adoption": '[adopt.a]\nlibrary = "table"\ntable = "t"\nkind = "kind"\nrun_at = "run_at"\nhead_start_by = "delay"',
}
PROBED = ("command_line", "configurations", "packaging", "log_codes", "monitoring", "dashboard_routes", "doctor_codes")
"""The kinds of names that `probe.py` finds."""
SHIPPED = {
    "variable": (r"\b(?:OUTBOX_)?RELAY_(?!\w*__)[A-Z_]*[A-Z]\b", ("relay", "sinks", "docker", "deploy", "clients")),
    "metric": (r"`(relay_\w+_(?:total|seconds|bytes|messages|rows))\b", ("relay",)),
    "Ruby name": (r"\bOutboxRelay(?:\.|::)(\w+)", ("clients/ruby/lib",)),
}
"""Names that only the text of the shipped files shows: how the manual spells them, and the folders that have them."""


@pytest.fixture(scope="module")
def release():
    return install(DOCUMENTED)


def pages(source):
    """The text of each page for users, by its path."""
    files = [source / "README.md", *source.glob("docs/**/*.md"), *source.glob("examples/*/README.md")]
    return {str(file.relative_to(source)): file.read_text() for file in files if file.parent.name != "internals"}


def manual(source):
    return "\n".join(pages(source).values())


def corpus(source):
    """The configurations in the manual, and the release's own files."""
    found = dict(SETTINGS_WITHOUT_EXAMPLE)
    for name, text in pages(source).items():
        found |= {f"{name} {number}": block for number, block in enumerate(TOML.findall(text))}
    for pattern in ("relay/**/starter.toml", "docker/relay.toml", "examples/*/*.toml"):
        found |= {str(file.relative_to(source)): file.read_text() for file in source.glob(pattern)}
    return {name: with_required_lines(text) if "[adopt." in text else text for name, text in found.items()}


def with_required_lines(text):
    """A configuration after the changelog's steps for custom tables, which 1.25.2 accepts too."""
    document = tomlkit.parse(text)
    for adoption in document["adopt"].values():
        if adoption.get("library") == "table":
            adoption.setdefault("done", "delete")
        sink = document.get("sinks", {}).get(adoption.get("sink"), {})
        if sink.get("type") == "sidekiq" and adoption.get("native_workers") == "none":
            for name, value in {"queue": "{header.queue:default}", "retry": True, "active_job": False}.items():
                sink.setdefault(name, value)
    return document.as_string()


def lost_probed_names(release, folder):
    """Commands, options, settings with their values, extras, codes, alerts and routes."""
    texts = corpus(release.source)
    (folder / "corpus.json").write_text(json.dumps(texts))
    found = []
    for version in (release, TREE):
        argv = [version.python, "-P", Path(__file__).with_name("probe.py"), "corpus.json"]
        done = subprocess.run(argv, cwd=folder, capture_output=True, text=True, check=False, timeout=300)
        assert done.returncode == 0, done.stderr
        found.append(json.loads(done.stdout))
    before, after = found
    # The other blocks are parts of files.
    assert sum(line.endswith(" is valid") for line in before["configurations"]) > len(texts) / 2
    for kind in PROBED:
        assert len(before[kind]) > 10
        yield from (f"{kind}: {line}" for line in set(before[kind]) - set(after[kind]))


def public_modules(source):
    section = (source / "docs/operations/upgrading.md").read_text().partition("### Public Python modules")[2]
    rows = "".join(re.findall(r"^\|.*", section.partition("\n#")[0], re.MULTILINE))
    return set(re.findall(r"`([\w.]+)`", rows))


def public_names(module):
    """Those in `__all__`; else what the module defines or hands on, without its logger and its type variables."""
    handed_on = re.findall(r"import (\w+) as \1\b", module.source)
    members = module.members.items()
    return module.exports or [
        name
        for name, member in members
        if not name.startswith("_")
        and name not in ("log", "T")
        and (name in handed_on or not (member.is_alias or member.is_module))
    ]


def load(source):
    loader = griffe.GriffeLoader(search_paths=[source], allow_inspection=False)
    for package in ("relay", "sinks"):
        loader.load(package, try_relative_path=False)
    return loader.modules_collection


def breakages(old, new):
    """As griffe finds them between two objects that have one public name. Constants may have other values."""
    old_module, new_module = griffe.Module("public"), griffe.Module("public")
    old_module.members["it"], new_module.members["it"] = (
        griffe.Alias("it", one.final_target if one.is_alias else one, parent=module)
        for one, module in ((old, old_module), (new, new_module))
    )
    old_module.exports = ["it"]
    for found in griffe.find_breaking_changes(old_module, new_module):
        if found.kind is not griffe.BreakageKind.ATTRIBUTE_CHANGED_VALUE and not is_moved_base(found):
            yield f"{found.obj.path}: {found.kind.value}: {getattr(found.old_value, 'name', '')}"


def is_moved_base(found):
    """griffe takes a base class for removed if its internal module has moved, or if type parameters imply it."""
    if found.kind is not griffe.BreakageKind.CLASS_REMOVED_BASE:
        return False
    kept_bases = set(map(str, found.obj.bases))
    lost_bases = set(map(str, found.old_value)) - kept_bases
    if found.obj.type_parameters and all(base.startswith("Generic[") for base in lost_bases):
        return True
    (base,) = found.old_value
    return base.canonical_path.startswith(("relay.", "sinks.")) and str(base) in map(str, found.obj.bases)


def lost_python_names(release):
    """The names and signatures of the public modules, and the other modules that the manual names."""
    before, after = load(release.source), load(TREE.source)
    modules = public_modules(release.source)
    assert len(modules) > 20
    for module in modules | {"sinks.sidekiq", "sinks.redis_stream"}:
        try:
            new_module = after[module]
        except KeyError:
            yield f"python: {module} is gone"
            continue
        for name in map(str, public_names(before[module])):
            if name in new_module.members:
                yield from (f"python: {line}" for line in breakages(before[module][name], new_module[name]))
            else:
                yield f"python: {module}.{name} is gone"
    for module, name in (("kafka", "KafkaSink"), ("local", "LocalSink"), ("sqs", "SqsSink")):
        if not hasattr(import_module(f"sinks.{module}"), name):
            yield f"python: sinks.{module}.{name} is gone"


def command_lines(source):
    """The arguments of each `relay` command in the manual's examples."""
    for line in commands(manual(source).replace("\\\n", "")):
        words = []
        with suppress(ValueError):
            words = shlex.split(re.split(r" [|<>&]", line)[0])
        if "relay" in words[:3]:
            yield words[words.index("relay") + 1 :]


def lost_command_lines(release):
    """The lines that today's commands cannot parse. Nothing is run."""
    (main,) = {one for one in vars(relay.cli).values() if isinstance(one, click.Group)}
    lines = list(command_lines(release.source))
    assert len(lines) > 100
    for words in lines:
        command, arguments = main, list(words)
        try:
            while True:
                context = click.Context(command, allow_interspersed_args=not isinstance(command, click.Group))
                _, arguments, _ = command.make_parser(context).parse_args(arguments)
                if not (arguments and isinstance(command, click.Group)):
                    break
                _, command, arguments = command.resolve_command(context, arguments)
        except click.UsageError:
            yield f"command: relay {shlex.join(words)}"


def lost_topics(release):
    """The arguments of `relay docs` that the manual or a message shows."""
    texts = [manual(release.source), *(file.read_text() for file in release.source.glob("relay/**/*.py"))]
    topics = set(re.findall(r"relay docs ([a-z][\w/-]++(?:\.md)?+(?:#[\w-]+)?+)(?![#{])", "\n".join(texts)))
    assert "docker" in topics
    for topic in topics:
        try:
            docs.find_text(topic)
        except UsageError:
            yield f"topic: {topic}"


def shipped_text(source, folders):
    files = [file for folder in folders for file in (source / folder).rglob("*") if file.is_file()]
    return "\n".join(file.read_text(errors="ignore") for file in files if file.suffix != ".pyc")


def has_name(text, name):
    """The code adds the prefix of a container's variables by itself."""
    return name in text or f'"{name.removeprefix("OUTBOX_RELAY_")}"' in text


def lost_shipped_names(release):
    for kind, (pattern, folders) in SHIPPED.items():
        before, after = (shipped_text(source, folders) for source in (release.source, ROOT))
        names = {name for name in re.findall(pattern, manual(release.source)) if has_name(before, name)}
        assert len(names) > 5
        yield from (f"{kind}: {name}" for name in names if not has_name(after, name))


def lost_chart_values(release):
    def keys(schema, path=""):
        for name, child in schema.get("properties", {}).items():
            yield f"{path}{name}"
            yield from keys(child, f"{path}{name}.")

    file = "deploy/helm/outbox-relay/values.schema.json"
    before, after = (set(keys(json.loads((source / file).read_text()))) for source in (release.source, ROOT))
    assert len(before) > 20
    return (f"chart value: {key}" for key in before - after)


SQL_NAMES = """
select c.relname, format('column %s.%s %s', c.relname, a.attname, format_type(a.atttypid, a.atttypmod))
  from pg_class c join pg_attribute a on a.attrelid = c.oid and a.attnum > 0 and not a.attisdropped
 where c.relnamespace = 'relay'::regnamespace
 union all
-- Each call that works: with all arguments, and without any number of those that have a default.
select f.proname,
       format('function %s(%s) returns %s', f.proname,
              (select string_agg(concat_ws(' ', f.proargnames[n], f.proargtypes[n - 1]::regtype), ', ' order by n)
                 from generate_series(1, given) n),
              pg_get_function_result(f.oid))
  from pg_proc f cross join generate_series(f.pronargs - f.pronargdefaults, f.pronargs::int) given
 where f.pronamespace = 'relay'::regnamespace
"""


def lost_sql_names(release, old_url, new_url):
    """The columns of the tables, and the calls of the functions, that the manual names."""
    named = set(re.findall(r"\brelay\.(\w+)", manual(release.source)))
    found = []
    for url in (old_url, new_url):
        with psycopg.connect(url) as conn:
            found.append({line for name, line in conn.execute(SQL_NAMES) if name in named})
    assert len(found[0]) > 100
    return (f"sql: {line}" for line in found[0] - found[1])


@pytest.mark.timeout(600)
def test_each_lost_name_is_a_listed_exception(release, database_url, relay_database_url, tmp_path):
    migrate = [release.python, "-P", "-m", "relay", "migrate"]
    subprocess.run(migrate, cwd=tmp_path, env={"RELAY_DATABASE_URL": database_url}, check=True, capture_output=True)
    lost = {
        *lost_probed_names(release, tmp_path),
        *lost_python_names(release),
        *lost_command_lines(release),
        *lost_topics(release),
        *lost_shipped_names(release),
        *lost_chart_values(release),
        *lost_sql_names(release, database_url, relay_database_url),
    }
    explained = {pattern: {line for line in lost if re.search(pattern, line)} for pattern in EXCEPTIONS}
    unexplained = sorted(lost.difference(*explained.values()))
    assert not unexplained, "\n".join(unexplained)
    assert [pattern for pattern, lines in explained.items() if not lines] == [], "these work after all"


def test_the_changelog_has_the_step_of_each_exception():
    since = (ROOT / "CHANGELOG.md").read_text().partition("\n## Upgrade steps for")[0]
    text = " ".join(since.split())
    assert [step for step in EXCEPTIONS.values() if step not in text] == []


def test_todays_manual_imports_only_public_modules():
    imported = set(re.findall(r"\bfrom ((?:relay|sinks)[\w.]*) import ", manual(ROOT)))
    assert {"relay"} < imported <= public_modules(ROOT)


def test_a_plug_in_still_passes_the_contract_suite(release, tmp_path):
    environment = install_plugins(tmp_path, release.schema)
    for python in (release.python, sys.executable):
        # Without a folder of its own, pytest would take the time to delete what earlier runs have left.
        argv = [python, "-m", "pytest", "-q", f"--basetemp={tmp_path / 'temporary'}", "contract_of_file_sink.py"]
        alone = environment | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        done = subprocess.run(argv, cwd=tmp_path, env=alone, capture_output=True, text=True, check=False, timeout=100)
        assert done.returncode == 0, done.stdout
