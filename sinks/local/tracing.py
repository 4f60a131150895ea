"""Makes another thread run a callback at each step of the functions on its stack. Other threads have no overhead."""

import sys
import threading
from collections.abc import Callable, Collection, Iterator, Sequence, Set
from types import CodeType, FrameType
from typing import Final

from sinks.local.safe_points import resume_offsets, safe_points_of

IS_TESTED: Final = sys.implementation.name == "cpython" and sys.version_info < (3, 16)
"""True on a Python whose bytecode `tests/harness/interrupted.py` has checked. On any other, no thread is watched."""

Step = Callable[[FrameType, int], None]
"""A callback that gets a frame and the offset of its next instruction. Its exceptions propagate into that frame."""

_local: Final = threading.local()
_lock: Final = threading.RLock()
_TOOL_NAME: Final = "outbox-relay"
_watched_threads: Final[set[TracedThread]] = set()
_monitored_code: Final[dict[int, tuple[CodeType, frozenset[int]]]] = {}
"""The monitored functions by `id`, each with the offsets that some thread needs."""


class TracedThread:
    """A thread that others can watch, through `sys.monitoring`. Get it with `this_thread`.

    Python monitors a function for all threads, and each event slows them down. A blocking call may never return. So
    while the thread is blocked, events are enabled only at the offsets where it can resume.
    """

    is_blocked = has_moved = False
    _position: Sequence[tuple[CodeType, int]] = ()
    _known_code_ids: Set[int] = frozenset()

    def __init__(self) -> None:
        self.ident = threading.get_ident()
        self.native_id = threading.get_native_id()
        self.step: Step | None = None
        self.codes: dict[int, CodeType] = {}
        """The watched code objects by `id`, because hashing a code object is slow."""

    def watch(self, frames: Collection[FrameType], step: Step) -> None:
        """Add these frames' functions to those in which the thread calls `step`, at the offsets `SafePoints.steps`.

        The thread must be alive.
        """
        if not IS_TESTED:
            return
        with _lock:
            self.step = step
            self.codes.update({id(frame.f_code): frame.f_code for frame in frames})
            self._begin(frames)

    def unwatch(self, step: Step) -> None:
        """End the calls of `step`, unless another function has replaced it."""
        with _lock:
            if self.step == step:
                self.step = None
                self.codes = {}
                self._end()

    def offsets(self) -> Iterator[tuple[CodeType, Collection[int]]]:
        if self.is_blocked:
            return ((code, resume_offsets(code, offset)) for code, offset in self._position)
        return ((code, safe_points_of(code).steps) for code in self.codes.values())

    def wake(self) -> None:
        with _lock:
            self.is_blocked = False
            _update_monitoring()

    def _begin(self, frames: Collection[FrameType]) -> None:
        position = [(frame.f_code, frame.f_lasti) for frame in frames]
        is_blocked = position == self._position and not self.has_moved
        is_changed = is_blocked != self.is_blocked or not self.codes.keys() <= self._known_code_ids
        self._known_code_ids = set(self.codes)
        self._position = position
        # The watched thread uses these two flags without the lock, so no call may separate their changes.
        self.is_blocked, self.has_moved = is_blocked, False
        _watched_threads.add(self)
        if is_changed:
            _update_monitoring()

    def _end(self) -> None:
        self._known_code_ids = set()
        self._position = ()
        self.is_blocked = False
        _watched_threads.discard(self)
        _update_monitoring()


def _update_monitoring() -> None:
    needed_code: dict[int, tuple[CodeType, frozenset[int]]] = {}
    for code, offsets in (pair for thread in _watched_threads for pair in thread.offsets()):
        known_offsets = frozenset[int]()
        if id(code) in needed_code:
            _, known_offsets = needed_code[id(code)]
        needed_code[id(code)] = code, known_offsets.union(offsets)
    tool = _tool_id()
    previous_code = _monitored_code.copy()
    _monitored_code.update(needed_code)
    for code_id in needed_code.keys() - previous_code.keys():
        sys.monitoring.set_local_events(tool, needed_code[code_id][0], sys.monitoring.events.INSTRUCTION)
    for code_id in previous_code.keys() - needed_code.keys():
        sys.monitoring.set_local_events(tool, _monitored_code.pop(code_id)[0], 0)
    if any(
        not needed_code[code_id][1] <= previous_code[code_id][1]
        for code_id in needed_code.keys() & previous_code.keys()
    ):
        sys.monitoring.restart_events()


def _tool_id() -> int:
    # Try 4 and 3 first, because Python reserves the other ids for debuggers, coverage, profilers and optimizers.
    for tool_id in (4, 3, 2, 5):
        if sys.monitoring.get_tool(tool_id) is None:
            sys.monitoring.use_tool_id(tool_id, _TOOL_NAME)
            sys.monitoring.register_callback(tool_id, sys.monitoring.events.INSTRUCTION, _on_instruction)
        if sys.monitoring.get_tool(tool_id) == _TOOL_NAME:
            return tool_id
    raise RuntimeError("sys.monitoring has no free tool")


def _on_instruction(code: CodeType, offset: int) -> object:
    thread: TracedThread | None = getattr(_local, "thread", None)
    if thread is not None:
        step = thread.step
        if step is not None:
            thread.has_moved = True
            if thread.is_blocked:
                thread.wake()
            if offset in safe_points_of(code).steps:
                step(sys._getframe(1), offset)
    entry = _monitored_code.get(id(code))
    return None if entry is None or offset in entry[1] else sys.monitoring.DISABLE


def this_thread() -> TracedThread:
    try:
        thread: TracedThread = _local.thread
    except AttributeError:
        thread = _local.thread = TracedThread()
    return thread


def stack_from(frame: FrameType | None) -> list[FrameType]:
    stack = []
    while frame is not None:
        stack.append(frame)
        frame = frame.f_back
    return stack


def stacks(thread_id: int | None = None) -> dict[int, list[FrameType]]:
    """Return the stacks of all threads by `ident`, or only the stack of `thread_id`."""
    with _lock:
        return {ident: stack_from(top) for ident, top in sys._current_frames().items() if thread_id in (None, ident)}
