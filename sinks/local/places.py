"""The places in a function at which an interrupt is safe: those at which its author has to expect an exception anyway.

An exception elsewhere can skip cleanup. Neither the gap between `acquire()` and `try`, nor the call with which `with`
leaves its block, is covered by a handler.
"""

from __future__ import annotations

import dis
from collections.abc import Collection, Iterator, Mapping
from functools import lru_cache
from types import CodeType
from typing import Final, NamedTuple

_CALLS: Final = frozenset(["CALL", "CALL_KW", "CALL_FUNCTION_EX"])
_JUMPS: Final = frozenset(["JUMP_FORWARD", "JUMP_BACKWARD", "JUMP_BACKWARD_NO_INTERRUPT"])
_EXITS: Final = frozenset(["RETURN_VALUE", "RETURN_CONST", "RERAISE", "RAISE_VARARGS"])


class Places(NamedTuple):
    """Offsets of a function's instructions."""

    calls: frozenset[int]
    """The calls. An interrupt there looks as if the called function had raised it."""
    loops: frozenset[int]
    """The start of a loop's round."""
    clauses: frozenset[int]
    """The test of an `except` clause. An interrupt looks as if the `try` block had raised it."""
    cleanup: frozenset[int]
    """All that is in a `finally` or `except` block, and the exit of a `with` block."""
    steps: frozenset[int]
    """The offsets at which a thread checks for its stop. It passes one before it can return anything to a pool."""
    handlers: frozenset[int]
    """The offsets at which the function goes on after an exception."""


@lru_cache(maxsize=1024)
def places_of(code: CodeType) -> Places:
    listed = list(dis.get_instructions(code))
    ends = [one.offset for one in listed[1:]] + [len(code.co_code)]
    flow = _Flow({one.offset: one for one in listed}, {one.offset: end for one, end in zip(listed, ends, strict=True)})
    calls = frozenset(one.offset for one in listed if one.opname in _CALLS)
    loops, clauses = frozenset(flow.loops()), frozenset(flow.clauses())
    # A calling frame may point into the cache entries behind its instruction.
    cleanup = frozenset(one for start in {*flow.handlers(), *_exits(listed)} for one in range(start, flow.after[start]))
    handlers = frozenset(one.offset for one in listed if one.opname == "PUSH_EXC_INFO")
    return Places(calls, loops, clauses, cleanup, calls | loops | clauses | handlers, handlers)


@lru_cache(maxsize=1024)
def ways_on(code: CodeType, offset: int) -> frozenset[int]:
    """Return the offsets at which a function that waits in the instruction at `offset` goes on."""
    listed = list(dis.get_instructions(code))
    current = [one for one in listed if one.offset <= offset][-1:]
    # The end of a `for` loop skips up to two instructions at its target.
    targets = [one.argval + skipped for one in current if one.opcode in dis.hasjrel for skipped in (0, 2, 4)]
    return places_of(code).handlers.union(targets, [one.offset for one in listed if one.offset > offset][:1])


class _Flow(NamedTuple):
    """A function's instructions, and the offset behind each."""

    at: Mapping[int, dis.Instruction]
    after: Mapping[int, int]

    def reach(self, starts: Collection[int], until: str = "") -> set[int]:
        """Return what can run after `starts` without an exception, up to an instruction with the name `until`."""
        seen, left = set(), list(starts)
        while left:
            if (offset := left.pop()) in seen or offset not in self.at:
                continue
            seen.add(offset)
            one = self.at[offset]
            if one.opcode in dis.hasjrel:
                left.append(one.argval)
            if one.opname not in _JUMPS | _EXITS and one.opname != until:
                left.append(self.after[offset])
        return seen

    def handlers(self) -> Iterator[int]:
        """Yield all that handles an exception, and the copies of `finally` blocks that run without one."""
        starts = [one.offset for one in self.at.values() if one.opname == "PUSH_EXC_INFO"]
        inside = self.reach(starts, until="POP_EXCEPT")
        sources = {(one.opname, one.positions) for one in map(self.at.__getitem__, inside)}
        for one in self.at.values():
            is_copy = one.positions is not None and one.positions.lineno and (one.opname, one.positions) in sources
            if one.offset in inside or is_copy:
                yield one.offset

    def loops(self) -> Iterator[int]:
        for one in self.at.values():
            is_backward = "JUMP_BACKWARD" in one.opname and one.opname != "JUMP_BACKWARD_NO_INTERRUPT"
            # A handler may jump backward too, to whatever follows its `try`.
            if is_backward and one.offset in self.reach([head := one.argval]):
                # Python leaves some jumps, and some instructions that do nothing, outside all handlers.
                while self.at[head].opname == "NOP":
                    head = self.after[head]
                yield head

    def clauses(self) -> Iterator[int]:
        """Yield the first test of each `try` that has no clause which would catch an interrupt."""
        for start in self.at.values():
            offset, tests = self.after[start.offset], []
            while start.opname == "PUSH_EXC_INFO" and (test := self._test_of_clause(offset)) is not None:
                tests.append(test)
                while self.at[test].opcode not in dis.hasjrel:
                    test = self.after[test]
                offset = self.at[test].argval
            if tests and self.at[offset].opname == "RERAISE":
                yield tests[0]

    def _test_of_clause(self, offset: int) -> int | None:
        """Return the test of the clause that starts here; None if it catches everything, or there is none."""
        while (one := self.at[offset]).opname.startswith(("LOAD_", "BUILD_TUPLE", "EXTENDED_ARG")):
            if one.argval == "BaseException":
                return None
            offset = self.after[offset]
        return offset if one.opname == "CHECK_EXC_MATCH" else None


def _exits(listed: list[dis.Instruction]) -> Iterator[int]:
    """Yield the calls of `__exit__(None, None, None)`, and what awaits those of `__aexit__`."""
    nones, is_exit = 0, False
    for one in listed:
        is_none = one.opname.startswith("LOAD_") and one.argrepr == "None"  # The name depends on Python's version.
        if one.opname in ("PRECALL", "CALL"):
            is_exit = is_exit or nones >= 3
        elif not is_none and one.opname not in ("GET_AWAITABLE", "PUSH_NULL", "SEND"):
            is_exit = False
        if is_exit:
            yield one.offset
        nones = nones + 1 if is_none else 0
