"""Loads the finding kinds that are not specific to a broker from `kinds.toml`."""

import tomllib
from importlib import resources
from typing import Final

from relay.python_jobs.interface import FINDING_KINDS
from sinks.doctor import NOT_A_CLASS, NOT_CHECKED, BuiltInKind


def _read() -> dict[str, BuiltInKind]:
    areas = tomllib.loads(resources.files("relay.doctor").joinpath("kinds.toml").read_text(encoding="utf-8"))
    return {
        code: BuiltInKind.on_page(area, code, **fields)
        for area, kinds in areas.items()
        for code, fields in kinds.items()
    }


KINDS: Final = {
    NOT_CHECKED.code: NOT_CHECKED,
    **_read(),
    **{kind.code: kind for kind in (NOT_A_CLASS, *FINDING_KINDS)},
}
"""The level, reason and fix of each `relay doctor` finding that is not specific to a broker, by finding code."""
