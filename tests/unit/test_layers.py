"""The rules for imports that the contracts in pyproject.toml cannot state."""

import re
import tomllib
from graphlib import TopologicalSorter
from pathlib import Path

import grimp
import pytest

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="module")
def graph():
    """All imports, also those inside functions and under `TYPE_CHECKING`."""
    return grimp.build_graph("relay", "sinks", cache_dir=None)


def test_no_modules_import_each_other(graph):
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    assert set(TopologicalSorter(imports).static_order()) == graph.modules  # A cycle raises an error that names it.


def test_every_part_of_the_relay_has_a_layer(graph):
    """import-linter checks this only for the layers of one package, and these include `sinks`."""
    layers = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"][0]["layers"]
    assert set(re.findall(r"[\w.]+", " ".join(layers))) == {"sinks", *graph.find_children("relay")}
