"""The JSON Schema of relay.toml accepts what the loader accepts, and finds the usual mistakes."""

import itertools
import json
import pkgutil
import re
import tomllib

import pytest
from jsonschema import Draft7Validator
from pydantic import ValidationError

from relay.config.adoptions import AdoptKeys
from relay.config.load import _Sections
from relay.config.settings import SinkKeys
from relay.config.validation import fields_of
from release.reference import ROOT
from release.reference._keys import SECTIONS, VARIANTS
from tests.harness.cli import call
from tests.unit.configured import DATABASE, MEMORY, plug_in, problems, settings

SCHEMA = json.loads((ROOT / "relay/config/relay.schema.json").read_text())
VALIDATOR = Draft7Validator(SCHEMA)
TOML = re.compile(r"^ *```toml\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)


def errors(document):
    """The validator's message for each wrong place."""
    document = tomllib.loads(document) if isinstance(document, str) else document
    return {".".join(map(str, error.path)): error.message for error in VALIDATOR.iter_errors(document)}


def test_the_command_prints_a_valid_schema_without_a_configuration(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    assert call("config", "schema") == 0
    assert json.loads(capsys.readouterr().out) == SCHEMA
    Draft7Validator.check_schema(SCHEMA)


def test_the_sections_are_those_of_the_loader():
    assert {"service", *SECTIONS} == _Sections.model_fields.keys()


def test_every_configuration_that_we_show_is_accepted():
    starter = (ROOT / "relay/config/starter.toml").read_text()
    texts = {"starter": starter, "whole starter": re.sub(r'(?m)^#(?=\S)(?!url = "postgresql)', "", starter)}
    for pattern in ("examples/*/relay*.toml", "examples/*/*/relay*.toml", "docker/relay.toml", "relay/demo/relay.toml"):
        texts |= {str(file): file.read_text() for file in ROOT.glob(pattern)}
    for page in [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/*/README.md")]:
        blocks = enumerate(TOML.findall(page.read_text()))
        texts |= {f"{page} {n}": text for n, text in blocks if not {"project", "tool"} & tomllib.loads(text).keys()}
    assert len(texts) > 30
    assert {name: found for name, text in texts.items() if (found := errors(text))} == {}


@pytest.mark.parametrize(
    "text",
    [
        'lease = "1h 30m"\nhistory = "P7D"\nsend_timeout = 2.5\nbatch_bytes = "1.5 MB"\nrate = "30 per minute"',
        'order = "Key"\nstrict = "yes"\nbatch_messages = "1,000"\n[log]\nlevel = "WARN"',
        'workers = "${N}"\nlease = "${N}m"\nbatch_bytes = "${N}MiB"\norder = "${ORDER}"\nkeep = "${YES}"',
        '[[routes]]\nkind = "*"\nsink = "orders"\nshare = [0, "${N}"]',
        '[sinks.b]\ntype = "${TYPE}"\nkeep = false',
        '[sinks.b]\ntype = "Redis_Stream"\nurl = "redis://127.0.0.1:1"',
        '[sinks.b]\ntype = "http"\nurl = "http://127.0.0.1:1"\nsigning_secrets = "${SECRET}"',
        '[dashboard]\nsecret = "${SECRET}"',
    ],
)
def test_both_accept(text, tmp_path):
    env = {"N": "5", "ORDER": "key", "YES": "true", "TYPE": "memory", "SECRET": "whsec_" + "A" * 32}
    settings(tmp_path, MEMORY + text, env)
    assert errors(MEMORY + text) == {}


@pytest.mark.parametrize(
    ("text", "place"),
    [
        ('workers = "many"', "sinks.orders.workers"),
        ("workers = 0", "sinks.orders.workers"),
        ("workers = 1.5", "sinks.orders.workers"),
        ('lease = "long"', "sinks.orders.lease"),
        ('order = "fifo"', "sinks.orders.order"),
        ('keep = "maybe"', "sinks.orders.keep"),
        ('topic = "of another type"', "sinks.orders"),
        ("window = { dept = 5 }", "sinks.orders.window"),
        ("[sink.b]", ""),
        ('[routes]\nkind = "*"', "routes"),
        ('[[routes]]\nkind = "*"\nsink = "orders"\nshare = [50]', "routes.0.share"),
        ("[run]\nprocesses = 65", "run.processes"),
    ],
)
def test_both_refuse(text, place, tmp_path):
    assert problems(tmp_path, MEMORY + text)
    assert list(errors(MEMORY + text)) == [place]


def test_of_a_plug_in_only_the_common_keys_are_checked(tmp_path, monkeypatch):
    source = "from sinks.memory import *\nclass Plugged(MemorySink):\n class Options(MemoryOptions):\n  queue: int"
    plug_in(tmp_path, monkeypatch, "pigeon", source)
    text = DATABASE + '[sinks.a]\ntype = "pigeon"\nqueue = 7\n'
    assert settings(tmp_path, text).sinks["a"].options.queue == 7
    assert errors(text) == {}
    assert list(errors(text + "workers = []")) == ["sinks.a.workers"]


@pytest.mark.parametrize(("section", "common"), [("sinks", SinkKeys), ("adopt", AdoptKeys)])
def test_a_misspelt_key_and_a_wrong_type_are_found_for_every_choice(section, common):
    for name, options in VARIANTS[common].models().items():
        chosen = {VARIANTS[common].chosen_by: name}
        for key in ["batch_bytes", *fields_of(options)]:
            assert f"'{key}x'" in errors({section: {"a": chosen | {f"{key}x": "1"}}})[f"{section}.a"]
            (place,) = errors({section: {"a": chosen | {key: [[]]}}})
            assert place.startswith(f"{section}.a.{key}")


@pytest.mark.parametrize("path", sorted(SCHEMA["definitions"]))
def test_the_schema_refuses_no_value_that_a_model_takes(path):
    """This fails when a validator learns a form that the generator does not know."""
    values = [
        0,
        1,
        500,
        2048,
        0.5,
        "5",
        "name",
        "off",
        "90 min",
        "4MiB",
        "5/s",
        "70%",
        [],
        ["name"],
        [0, 5],
        {"a": "b"},
    ]
    model = pkgutil.resolve_name(path)
    validator = VALIDATOR.evolve(schema=SCHEMA["definitions"][path])
    assert validator.schema.get("allOf", [validator.schema])[0]["properties"].keys() == fields_of(model).keys()
    for key, value in itertools.product(fields_of(model), values):
        try:
            model.model_validate({key: value})
        except ValidationError as error:
            if any(one["loc"][:1] == (key,) for one in error.errors()):
                continue
        assert validator.is_valid({key: value}), (key, value)
