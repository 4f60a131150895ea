"""The files that are generated from the code."""

import pytest

import relay
from relay.config.settings import SinkKeys
from release.reference import GENERATORS, ROOT, generate
from release.reference._docstrings import definition
from release.reference._keys import keys_of
from release.reference.python import NAMES


@pytest.mark.parametrize("generator", GENERATORS)
def test_the_committed_files_are_current(generator):
    files = generate(generator)
    assert files
    stale = [path for path, text in files.items() if (ROOT / path).read_text(encoding="utf-8") != text]
    assert stale == [], "run `make reference`"


def test_a_key_without_a_docstring_stops_the_generator(monkeypatch):
    monkeypatch.setattr(definition("relay.config.settings.Route.share"), "docstring", None)
    with pytest.raises(LookupError, match=r"Route\.share"):
        generate("configuration")


def test_a_default_is_shown_as_one_would_write_it():
    defaults = {key.name: key.default for key in keys_of(SinkKeys) if key.default is not None}
    assert (defaults["lease"], defaults["batch_bytes"]) == ("30s", "4MiB")
    assert SinkKeys(type="memory", **defaults) == SinkKeys(type="memory")


def test_the_python_page_has_all_that_an_application_calls():
    assert set(relay.__all__) - set(vars(relay.errors)) == set(NAMES["relay"].split())
