"""Finds a function's *safe points* for an interrupt: the instructions where its author must expect an exception anyway.

An exception elsewhere can skip cleanup. For example, no exception handler covers the gap between `acquire()` and `try`,
or the call of `__exit__` at the end of a `with` block.
"""

import dis
from collections.abc import Collection, Iterator, Mapping
from functools import lru_cache
from types import CodeType
from typing import Final, NamedTuple

_CALLS: Final = frozenset(["CALL", "CALL_KW", "CALL_FUNCTION_EX"])
_JUMPS: Final = frozenset(["JUMP_FORWARD", "JUMP_BACKWARD", "JUMP_BACKWARD_NO_INTERRUPT"])
_EXITS: Final = frozenset(["RETURN_VALUE", "RETURN_CONST", "RERAISE", "RAISE_VARARGS"])


class SafePoints(NamedTuple):
    """Offsets of a function's instructions."""

    calls: frozenset[int]
    """The calls. An interrupt there looks as if the called function had raised it."""
    loops: frozenset[int]
    """The start of each loop iteration."""
    clauses: frozenset[int]
    """The test of an `except` clause. An interrupt looks as if the `try` block had raised it."""
    cleanup: frozenset[int]
    """The instructions in `finally` and `except` blocks, and the exits of `with` blocks."""
    steps: frozenset[int]
    """The offsets at which a thread checks whether it must stop. A thread always passes such an offset before it can
    return a connection to a pool.
    """
    handlers: frozenset[int]
    """The offsets at which the function resumes after an exception."""


@lru_cache(maxsize=1024)
def safe_points_of(code: CodeType) -> SafePoints:
    instructions = list(dis.get_instructions(code))
    ends = [instr.offset for instr in instructions[1:]] + [len(code.co_code)]
    flow = _ControlFlow(
        {instr.offset: instr for instr in instructions},
        {instr.offset: end for instr, end in zip(instructions, ends, strict=True)},
    )
    calls = frozenset(instr.offset for instr in instructions if instr.opname in _CALLS)
    loops = frozenset(flow.loops())
    clauses = frozenset(flow.clauses())
    # Include the inline cache entries after each instruction, because a calling frame may point into them.
    cleanup = frozenset(
        offset
        for start in {*flow.handlers(), *_with_exit_offsets(instructions)}
        for offset in range(start, flow.next_offset[start])
    )
    handlers = frozenset(instr.offset for instr in instructions if instr.opname == "PUSH_EXC_INFO")
    return SafePoints(calls, loops, clauses, cleanup, calls | loops | clauses | handlers, handlers)


@lru_cache(maxsize=1024)
def resume_offsets(code: CodeType, offset: int) -> frozenset[int]:
    """Return the offsets at which a function can resume after blocking in the instruction at `offset`."""
    instructions = list(dis.get_instructions(code))
    current = [instr for instr in instructions if instr.offset <= offset][-1:]
    # The end of a `for` loop skips up to two instructions at its target.
    targets = [instr.argval + skipped for instr in current if instr.opcode in dis.hasjrel for skipped in (0, 2, 4)]
    return safe_points_of(code).handlers.union(
        targets, [instr.offset for instr in instructions if instr.offset > offset][:1]
    )


class _ControlFlow(NamedTuple):
    """A function's instructions by offset, and the offset that follows each instruction."""

    by_offset: Mapping[int, dis.Instruction]
    next_offset: Mapping[int, int]

    def reachable_from(self, starts: Collection[int], until: str = "") -> set[int]:
        """Return the offsets reachable from `starts` without an exception, stopping at the opcode named `until`."""
        seen = set()
        pending = list(starts)
        while pending:
            offset = pending.pop()
            if offset in seen or offset not in self.by_offset:
                continue
            seen.add(offset)
            instr = self.by_offset[offset]
            if instr.opcode in dis.hasjrel:
                pending.append(instr.argval)
            if instr.opname not in _JUMPS | _EXITS and instr.opname != until:
                pending.append(self.next_offset[offset])
        return seen

    def handlers(self) -> Iterator[int]:
        """Yield the offsets in exception handlers, and in the copies of `finally` blocks on the normal path."""
        starts = [instr.offset for instr in self.by_offset.values() if instr.opname == "PUSH_EXC_INFO"]
        handler_offsets = self.reachable_from(starts, until="POP_EXCEPT")
        sources = {(instr.opname, instr.positions) for instr in map(self.by_offset.__getitem__, handler_offsets)}
        for instr in self.by_offset.values():
            is_copy = (
                instr.positions is not None and instr.positions.lineno and (instr.opname, instr.positions) in sources
            )
            if instr.offset in handler_offsets or is_copy:
                yield instr.offset

    def loops(self) -> Iterator[int]:
        for instr in self.by_offset.values():
            is_backward = "JUMP_BACKWARD" in instr.opname and instr.opname != "JUMP_BACKWARD_NO_INTERRUPT"
            # A handler may jump backward too, to whatever follows its `try`.
            if is_backward and instr.offset in self.reachable_from([instr.argval]):
                head = instr.argval
                # Python leaves some jumps, and some instructions that do nothing, outside all handlers.
                while self.by_offset[head].opname == "NOP":
                    head = self.next_offset[head]
                yield head

    def clauses(self) -> Iterator[int]:
        """Yield the first test of each `try` that has no clause which would catch an interrupt."""
        for start in self.by_offset.values():
            if start.opname != "PUSH_EXC_INFO":
                continue
            offset = self.next_offset[start.offset]
            tests = []
            while (test := self._test_of_clause(offset)) is not None:
                tests.append(test)
                while self.by_offset[test].opcode not in dis.hasjrel:
                    test = self.next_offset[test]
                offset = self.by_offset[test].argval
            if tests and self.by_offset[offset].opname == "RERAISE":
                yield tests[0]

    def _test_of_clause(self, offset: int) -> int | None:
        """Return the offset of the type test in the `except` clause at `offset`.

        Return None if no clause starts there, or if the clause catches everything.
        """
        while self.by_offset[offset].opname.startswith(("LOAD_", "BUILD_TUPLE", "EXTENDED_ARG")):
            if self.by_offset[offset].argval == "BaseException":
                return None
            offset = self.next_offset[offset]
        return offset if self.by_offset[offset].opname == "CHECK_EXC_MATCH" else None


def _with_exit_offsets(instructions: list[dis.Instruction]) -> Iterator[int]:
    """Yield the offsets that call `__exit__(None, None, None)`, or that call and await `__aexit__`."""
    none_count = 0
    is_exit = False
    for instr in instructions:
        is_none = instr.opname.startswith("LOAD_") and instr.argrepr == "None"  # The name depends on Python's version.
        if instr.opname in ("PRECALL", "CALL"):
            is_exit = is_exit or none_count >= 3
        elif not is_none and instr.opname not in ("GET_AWAITABLE", "PUSH_NULL", "SEND"):
            is_exit = False
        if is_exit:
            yield instr.offset
        none_count = none_count + 1 if is_none else 0
