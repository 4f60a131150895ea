"""Tells objects that the application still refers to from garbage.

A garbage collection is slow. A faster proof is a chain of references that begins at a local variable of the caller, a
context variable or a global. Searching for one is slow too. But an application keeps each request's session in the same
place, so the types along the chain are remembered, and lead straight to the next session.
"""

import gc
import sys
import time
from collections import defaultdict, deque
from contextvars import copy_context
from functools import cache
from traceback import walk_stack
from typing import Any, Final, NamedTuple

MAX_REFERENCES: Final = 10
"""The length of the longest chain that is searched for."""
MAX_PLACES: Final = 1024
MAX_ITEMS: Final = 10_000
"""Larger containers are not searched. They hold data, and reading them would slow down every task."""
COLLECTION_WAIT_S: Final = 5.0
"""The longest wait for a running collection. It would never end if the caller were one of its finalizers."""


class _Place(NamedTuple):
    """A place in which the application has kept an object."""

    module: str | None
    """The module whose global begins the chain. None for the caller's variables."""
    types: tuple[type, ...] = ()
    """The types of the objects between that variable and the kept object."""


_places: Final[deque[_Place]] = deque(maxlen=MAX_PLACES)
_calls_without_place: Final[deque[int]] = deque(maxlen=MAX_PLACES)
"""The results of `_call` for which the slow search of all globals has failed. It is not repeated."""


def collect_garbage() -> None:
    """Run a full collection. `gc.collect` alone does nothing while another thread is collecting."""
    deadline = time.monotonic() + COLLECTION_WAIT_S
    while True:
        cycle: list[object] = []
        cycle.append(cycle)
        del cycle  # A collection that really runs now finds at least this object.
        if gc.collect() or time.monotonic() > deadline:
            return
        time.sleep(0.001)


def is_in_known_place(target: object) -> bool:
    """Return whether a remembered place has the object. It is then no garbage."""
    variables = cache(_variables)
    for place in _places.copy():
        objects = variables(place.module)
        for cls in place.types:
            objects = _referents(cls, [holder for holder in objects if type(holder) is cls])
        if id(target) in map(id, objects):
            return True
    return False


def remember_place(target: object) -> None:
    """Search for the place of an object, and remember it if it is found."""
    if is_in_known_place(target):
        return
    place = _search(target, [None])
    call = _call()
    if place is None and call not in _calls_without_place:
        place = _search(target, list(sys.modules))
        if place is None:
            _calls_without_place.append(call)
    if place is not None:
        _places.append(place)


def _call() -> int:
    """Return a hash of the lines that are running in the caller's stack."""
    return hash(tuple((frame.f_code.co_filename, line) for frame, line in walk_stack(sys._getframe(2))))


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


def _referents(cls: type, holders: list[Any]) -> list[object]:
    """Return the objects that these instances of `cls` refer to."""
    if any(cls is container for container in (dict, list, set, tuple)):
        holders = [holder for holder in holders if len(holder) <= MAX_ITEMS]
    return gc.get_referents(*holders)


def _search(target: object, modules: list[str] | list[None]) -> _Place | None:
    """Search breadth first, because the shortest chain is the quickest to follow."""
    level = [(_Place(module), _variables(module)) for module in modules]
    seen: set[int] = set()
    for _ in range(MAX_REFERENCES):
        next_level = []
        for place, objects in level:
            # A metaclass can make its classes unhashable.
            holders_by_type: defaultdict[int, list[object]] = defaultdict(list)
            for candidate in filter(gc.is_tracked, objects):
                if candidate is target:
                    return place
                if id(candidate) not in seen:
                    seen.add(id(candidate))
                    holders_by_type[id(type(candidate))].append(candidate)
            for holders in holders_by_type.values():
                cls = type(holders[0])
                next_level.append((_Place(place.module, (*place.types, cls)), _referents(cls, holders)))
        level = next_level
    return None
