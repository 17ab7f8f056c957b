"""Identifies the call site of `Context.sleep` in the application.

A duration cannot identify a sleep. If a sleep of 70 s is due and the replay asks for 100 s, that call may be the next
sleep, the same sleep with a random duration, or a sleep until the next full hour. Only the call site tells them apart.

A call site is the chain of calls within a task. Each call is labelled by the global names and the attributes that it
uses, so the label survives new numbers, new formatting and changes to the rest of the function. The names come from the
code object, because the source file may be missing, or may already belong to the next release.
"""

from __future__ import annotations

import dis
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Sequence
from functools import lru_cache
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE
from types import CodeType, FrameType
from zlib import crc32

from ._handler_tasks import is_application

_CALLS = frozenset({"CALL", "CALL_KW", "CALL_FUNCTION_EX", "SEND"})
_NAME_LOADS = frozenset({"LOAD_GLOBAL", "LOAD_ATTR"})

type _Span = tuple[tuple[int, int], tuple[int, int]]
"""The line and the column at which an expression starts, and those at which it ends."""


class CallSite:
    """The call site that `frame` is executing."""

    def __init__(self, frame: FrameType | None) -> None:
        self._calls: list[tuple[CodeType, int]] = []  # from the outermost function to the innermost one
        is_in_task = False
        while frame is not None and is_application(frame):
            is_async = bool(frame.f_code.co_flags & (CO_COROUTINE | CO_ASYNC_GENERATOR))
            if is_in_task and not is_async:  # This is the event loop.
                break
            is_in_task = is_async
            self._calls.insert(0, (frame.f_code, frame.f_lasti))
            frame = frame.f_back

    def stored(self, *, is_direct: bool) -> list[int]:
        """Return a label for the task, and one for each call. `is_direct` means that the scope's own task sleeps."""
        task = 0 if is_direct or not self._calls else crc32(self._calls[0][0].co_name.encode())
        return [task, *(_labels(code).get(offset, 0) for code, offset in self._calls)]

    def is_elsewhere(self, own: Sequence[int], recorded: Sequence[int]) -> bool:
        """Return whether a recorded call site is in another task, or on another call that this release still has."""
        if own[0] != recorded[0]:
            return True
        for (code, _), own_label, label in zip(self._calls, own[1:], recorded[1:], strict=False):
            if label != own_label:
                return label in _labels(code).values()
        return False


@lru_cache(maxsize=1024)
def _labels(code: CodeType) -> dict[int, int]:
    """Return the label of each offset within a call. Equal calls get new labels if one of them is added or removed."""
    instructions = [(each, _span(each)) for each in dis.get_instructions(code)]
    names = sorted((span[0], each.argval) for each, span in instructions if each.opname in _NAME_LOADS)
    by_names: defaultdict[str, list[_Span]] = defaultdict(list)
    for start, end in sorted({span for each, span in instructions if each.opname in _CALLS}):
        used = names[bisect_left(names, (start,)) : bisect_left(names, (end,))]
        by_names[" ".join(name for _, name in used)].append((start, end))
    labels = {
        span: crc32(f"{text} {number} {len(spans)}".encode())
        for text, spans in by_names.items()
        for number, span in enumerate(spans)
    }
    return {each.offset: labels[span] for each, span in instructions if span in labels}


def _span(instruction: dis.Instruction) -> _Span:
    line, end_line, column, end_column = instruction.positions or (None,) * 4
    return (line or 0, column or 0), (end_line or 0, end_column or 0)
