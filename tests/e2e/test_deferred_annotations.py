"""From Python 3.14, an annotation may name a type that is imported only under `TYPE_CHECKING`, without quotes."""

import subprocess
from pathlib import Path

import pytest

from tests.servers.pythons import PYTHON_VERSIONS, python_with

APPLICATION = """
import uuid
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple, NotRequired, TypedDict

from relay.jobs import job
from sinks.local.handlers import _validate_function

if TYPE_CHECKING:
    from uuid import UUID

@dataclass
class Order:
    id: UUID

class Pair(NamedTuple):
    id: UUID

class Options(TypedDict):
    id: UUID
    other: NotRequired[UUID]

@job(kind="ship")
def ship(id: UUID, ids: list[UUID] | None, maybe: UUID | None, order: Order, pair: Pair, options: Options) -> UUID: ...

def handle(message: UUID): ...

_validate_function("handle", handle, 1)
id = uuid.uuid4()
for name, value in dict(id=id, ids=[id], maybe=id, order=Order(id), pair=Pair(id), options={"id": id}).items():
    raw, _ = ship.plan.encode(name, value)
    print(str(id) in str(raw) and ship.plan.decode(name, raw) == value)
"""


@pytest.mark.long
@pytest.mark.parametrize("version", PYTHON_VERSIONS)
def test_jobs_and_handlers_accept_such_annotations(tmp_path, version):
    (script := tmp_path / "application.py").write_text(APPLICATION)
    environment = {"PYTHONPATH": str(Path(__file__).parents[2])}
    result = subprocess.run(
        [python_with(version, "pydantic"), script], env=environment, capture_output=True, text=True, check=False
    )
    assert (result.stderr, result.stdout.split()) == ("", ["True"] * 6)
