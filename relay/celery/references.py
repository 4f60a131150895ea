"""Proves that the application still refers to an object, much faster than a garbage collection could.

The proof is a chain of references that begins at a local variable of the caller, a context variable or a global.
Searching for one is slow. But an application keeps each request's session in the same place, so the types along the
chain are remembered, and lead straight to the next session.
"""

import gc
import sys
from collections import defaultdict, deque
from contextvars import copy_context
from traceback import walk_stack
from typing import Final, NamedTuple

MAX_REFERENCES: Final = 10
"""The length of the longest chain that is searched for. Flask-SQLAlchemy's has up to eight references."""
MAX_PLACES: Final = 64


class _Place(NamedTuple):
    """A place in which the application has kept an object."""

    module: str | None
    """The module whose global begins the chain. None for the caller's variables."""
    types: tuple[type, ...] = ()
    """The types of the objects between that variable and the kept object."""


_places: Final[deque[_Place]] = deque(maxlen=MAX_PLACES)


def is_in_known_place(target: object) -> bool:
    """Return whether a remembered place has the object. It is then no garbage."""
    return any(id(target) in map(id, _objects_in(place)) for place in _places.copy())


def remember_place(target: object) -> None:
    """Search for the place of an object, and remember it. Nothing is remembered if the search fails."""
    if is_in_known_place(target):
        return
    if place := _search(target, [None]) or _search(target, list(sys.modules)):
        _places.append(place)


def _variables(module: str | None) -> list[object]:
    """Return the values of a module's globals, or of the caller's variables."""
    if module is not None:
        # `vars` would load a lazy module.
        namespaces = [part for part in gc.get_referents(sys.modules.get(module)) if type(part) is dict]
        return gc.get_referents(*namespaces)
    values = list(copy_context().values())
    for frame, _ in walk_stack(sys._getframe()):
        # This package's own references to the object prove nothing.
        if frame.f_globals.get("__package__") != __package__:
            values += frame.f_locals.values()
    return values


def _objects_in(place: _Place) -> list[object]:
    objects = _variables(place.module)
    for cls in place.types:
        objects = gc.get_referents(*[holder for holder in objects if type(holder) is cls])
    return objects


def _search(target: object, modules: list[str] | list[None]) -> _Place | None:
    """Search breadth first, because the shortest chain is the quickest to follow."""
    level = {_Place(module): _variables(module) for module in modules}
    seen: set[int] = set()
    for _ in range(MAX_REFERENCES):
        holders: defaultdict[tuple[_Place, type], list[object]] = defaultdict(list)
        for place, objects in level.items():
            for candidate in filter(gc.is_tracked, objects):
                if candidate is target:
                    return place
                if id(candidate) not in seen:
                    seen.add(id(candidate))
                    holders[place, type(candidate)].append(candidate)
        level = {
            _Place(place.module, (*place.types, cls)): gc.get_referents(*objects)
            for (place, cls), objects in holders.items()
        }
    return None
