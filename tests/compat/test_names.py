"""Every name of a release is still there: Python's, the command line's, the configuration's and those of monitoring."""

import json
import re
import subprocess
import sys
from pathlib import Path

import griffe
import pytest

from sinks.base import Sink
from sinks.local.sink import LocalSink
from tests.compat.deployment import install_plugins
from tests.compat.releases import ROOT, TREE

PUBLIC_MODULES = {
    2: [
        "relay", "relay.errors", "sinks.base", "sinks.local", "sinks.memory", "sinks.testing", "sinks.testing_fenced",
    ],
    20: [
        "relay", "relay.errors", "relay.testing", "relay.adopt.library", "relay.adopt.jobs", "relay.adopt.testing",
        "sinks.base", "sinks.local", "sinks.memory", "sinks.testing", "sinks.key_order", "sinks.receipts",
        "sinks.window", "sinks.doctor", "sinks.template", "sinks.wire", "sinks.quantities",
    ],
}  # fmt: skip
"""The modules that applications and plug-ins import, by schema."""
PUBLIC_MODULES[25] = PUBLIC_MODULES[22] = PUBLIC_MODULES[21] = PUBLIC_MODULES[20]
PUBLIC_MODULES[31] = [
    *PUBLIC_MODULES[25],
    "relay.celery", "relay.django", "relay.django.local", "relay.django.task_backend", "relay.django.testing",
]  # fmt: skip
PUBLIC_MODULES[36] = PUBLIC_MODULES[35] = [*PUBLIC_MODULES[31], "sinks.large_payloads"]
PUBLIC_MODULES[39] = PUBLIC_MODULES[38] = PUBLIC_MODULES[37] = [*PUBLIC_MODULES[36], "sinks.references"]
PUBLIC_MODULES |= {schema: [*PUBLIC_MODULES[39], "relay.jobs"] for schema in (40, 41, 42, 43, 45, 46, 47, 49, 50)}
NEWLY_PUBLIC = []
"""Public modules that no release in `COMMITS` has. They move to `PUBLIC_MODULES` with the first that does."""

CHANGED_BY_20 = [
    # Defaults that schema 20 changed. The changelog has them.
    r"\.wait_replicas = 0$",
    r'\.claims_topic = "outbox-relay.claims"$',
    # The same duration is shown in another unit; and keys without an effect show what is in effect.
    r'\.timeout = "600s"$',
    r"^keys of order without it: sinks.a.(after_dead|strict) = ",
    # Both forms work, which griffe cannot see. tests/unit/test_deprecations.py calls them.
    r"^sinks.base.Batch.(lost|stopping|__init__): .*(ATTRIBUTE|lost|stopping)$",
    r"^sinks.base.Sink.hand_over_s: ",
    # Their direct base classes changed. They are still a RelayError, usable as tuples, a SinkContract and a Sink.
    r"\.(SchemaMismatch|Event|Job|FencedSinkContract|LocalSink): Base class was removed",
    # A test of the contract suite has another name.
    r"Contract.test_lost_claim_still_gets_an_answer: ",
]
"""Differences from the release of schema 2 that are accepted."""
CHANGED_BY_25 = [r"\.batch_messages = 1000$"]
"""Kafka sinks take larger batches. tests/unit/kafka/test_options.py checks that other sinks do not."""
CHANGED_BY_45 = [r'^(?!a chosen delay:).*\.head_start_by = "delay"$']
"""The default is "auto" now, which delays jobs only where that is safe. test_own_table.py checks a running cut-over."""
SAME_MEANING = [
    # None means True, except on Django's connection, which these functions refused.
    r"\.a(publish|enqueue|cancel|reschedule)(_many)?: Parameter default was changed: require_transaction$",
    # It is inherited from Celery, which griffe does not load.
    r"\.Celery\.producer_or_acquire: Public object was removed: ",
]
"""Differences that no program notices."""

TOML = re.compile(r"^ *```toml\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
ACCEPTED_BY_2 = {
    "keys of order without it": '[sinks.a]\ntype = "memory"\nshards = 8\nstrict = true\nafter_dead = "block"',
    "claims_topic without exactly_once": '[sinks.a]\ntype = "kafka"\nclaims_topic = "c"\n'
    'client = { "bootstrap.servers" = "127.0.0.1:1" }',
    "shadow": '[sinks.a]\ntype = "memory"\n[[routes]]\nkind = "*"\nsink = "a"\nshadow = true',
}
CHOSEN_DELAY = '[adopt.a]\nlibrary = "table"\ntable = "t"\nkind = "kind"\nrun_at = "run_at"\nhead_start_by = "delay"'


def corpus(release):
    """The configurations in the release's docs, and its own files."""
    found = ACCEPTED_BY_2 | {"a chosen delay": CHOSEN_DELAY}
    for page in [release.source / "README.md", *release.source.glob("docs/**/*.md")]:
        blocks = enumerate(TOML.findall(page.read_text()))
        found |= {f"{page.relative_to(release.source)} {number}": text for number, text in blocks}
    for file in [*release.source.glob("relay/**/starter.toml"), release.source / "docker" / "relay.toml"]:
        found[file.name] = file.read_text()
    return found


@pytest.fixture(scope="module")
def offered(release, tmp_path_factory):
    """What `probe.py` finds in the release, and in the working tree."""
    folder = tmp_path_factory.mktemp("probe")
    (folder / "corpus.json").write_text(json.dumps(corpus(release)))
    found = []
    for version in (release, TREE):
        argv = [version.python, "-P", Path(__file__).with_name("probe.py"), "corpus.json"]
        done = subprocess.run(argv, cwd=folder, capture_output=True, text=True, check=False, timeout=300)
        assert done.returncode == 0, done.stderr
        found.append(json.loads(done.stdout))
    return found


def unexplained(release, lost):
    accepted = (CHANGED_BY_25 if release.schema < 25 else []) + (CHANGED_BY_20 if release.schema == 2 else [])
    accepted += CHANGED_BY_45 if release.schema < 45 else []
    return sorted(line for line in lost if not any(re.search(pattern, line) for pattern in accepted + SAME_MEANING))


KINDS = {
    "command_line": 2, "configurations": 2, "packaging": 2,
    "log_codes": 20, "monitoring": 20, "dashboard_routes": 20, "doctor_codes": 20,
}  # fmt: skip
"""What the probe finds, with the schema of the first release that had any."""


@pytest.mark.parametrize("kind", KINDS)
def test_nothing_is_gone(release, offered, kind):
    before, after = (set(one[kind]) for one in offered)
    assert len(before) > 10 or release.schema < KINDS[kind]
    lost = {line for line in before - after if not (is_local_batch_size(line, before) or is_outbox_ahead(line, before))}
    assert unexplained(release, lost) == []


def is_outbox_ahead(line, settings):
    """An adopted outbox has a larger default for `ahead`, so that a slow key cannot stop it. The changelog says so."""
    adoption = line.removesuffix(".ahead = 1000")
    return f'{adoption}.native_workers = "none"' in settings


def is_local_batch_size(line, settings):
    """Local sinks fetch jobs ahead now, so their default is larger. The changelog says so."""
    sink, is_size, _ = line.partition(".batch_messages = ")
    return bool(is_size) and f'{sink}.type = "local"' in settings


def test_most_of_the_corpus_was_valid(release, offered):
    """Else it would prove little. The others are parts of files."""
    valid = [line for line in offered[0]["configurations"] if line.endswith(" is valid")]
    assert len(valid) > len(corpus(release)) / 2


def test_the_manual_lists_the_public_modules():
    page = (ROOT / "docs/operations/upgrading.md").read_text()
    section = page.partition("### Public Python modules")[2].partition("\n#")[0]
    rows = "".join(re.findall(r"^\|.*", section, re.MULTILINE))
    assert set(re.findall(r"`([\w.]+)`", rows)) == set(NEWLY_PUBLIC).union(*PUBLIC_MODULES.values())


def test_the_manual_imports_only_public_modules():
    pages = "".join(page.read_text() for page in [ROOT / "README.md", *ROOT.glob("docs/**/*.md")])
    imported = set(re.findall(r"\bfrom ((?:relay|sinks)[\w.]*) import ", pages))
    assert {"relay"} < imported <= {*NEWLY_PUBLIC, *PUBLIC_MODULES[max(PUBLIC_MODULES)]}


def public_names(module):
    """Those in `__all__`; else what the module defines or hands on, without its logger."""
    handed_on = re.findall(r"import (\w+) as \1\b", module.source)
    members = module.members.items()
    return module.exports or [
        name
        for name, member in members
        if not name.startswith("_")
        and name != "log"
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
    """griffe takes a base class of ours for removed if its internal module has moved."""
    if found.kind is not griffe.BreakageKind.CLASS_REMOVED_BASE:
        return False
    (base,) = found.old_value
    return base.canonical_path.startswith(("relay.", "sinks.")) and str(base) in map(str, found.obj.bases)


def test_the_local_sink_is_still_a_sink():
    assert issubclass(LocalSink, Sink)


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_python_names_and_signatures_stay(release):
    before, after = load(release.source), load(TREE.source)
    lost, compared = [], 0
    for module in PUBLIC_MODULES[release.schema]:
        for name in public_names(before[module]):
            if module.startswith("relay.django."):  # Only a Django project can import these.
                found = after[module].members.get(str(name))
            else:  # By way of the real module: a name that has moved is found by its `__getattr__`.
                found = getattr(__import__(module, fromlist=["_"]), str(name), None)
            if found is None:
                lost.append(f"{module}.{name} is gone")
                continue
            # griffe takes the former name of a class (`Hold = Defer`) for a constant.
            is_renamed = isinstance(found, type) and found.__name__ != str(name)
            is_in_place = name in after[module].members and not is_renamed
            path = f"{module}.{name}" if is_in_place else f"{found.__module__}.{found.__name__}"
            old = before[f"{module}.{name}"]
            if is_renamed and old.is_attribute:  # It was a former name in the release already.
                old = before[f"{module}.{found.__name__}"]
            lost += breakages(old, after[path])
            compared += 1
    assert compared > 30
    assert unexplained(release, lost) == []


def test_a_plug_in_still_passes_the_contract_suite(release, tmp_path):
    environment = install_plugins(tmp_path, release.schema)
    for python in (release.python, sys.executable):
        # Without a folder of its own, pytest would take the time to delete what earlier runs have left.
        argv = [python, "-m", "pytest", "-q", f"--basetemp={tmp_path / 'temporary'}", "contract_of_file_sink.py"]
        alone = environment | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        done = subprocess.run(argv, cwd=tmp_path, env=alone, capture_output=True, text=True, check=False, timeout=100)
        assert done.returncode == 0, done.stdout
