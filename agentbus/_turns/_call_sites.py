"""Identifies the call site of `Context.sleep` in the application.

A duration cannot identify a sleep. If a sleep of 70 s is due and the replay asks for 100 s, that call may be the next
sleep, the same sleep with a random duration, or a sleep until the next full hour. Only the call site tells them apart.

A call site is the call stack within a task. Each call is labelled by the text of its line, without numbers and
comments, so that the label survives changes to the rest of the file.
"""

from __future__ import annotations

import linecache
import re
from collections import defaultdict
from collections.abc import Sequence
from functools import lru_cache
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE
from types import CodeType, FrameType
from zlib import crc32

from ._handler_tasks import is_application

_IGNORED = re.compile(r"#.*|\b\d[\d_.]*|\s")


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
            self._calls.insert(0, (frame.f_code, frame.f_lineno))
            frame = frame.f_back

    def stored(self, *, is_direct: bool) -> list[int]:
        """Return a label for the task, and one for each call. `is_direct` means that the scope's own task sleeps."""
        task = 0 if is_direct or not self._calls else crc32(self._calls[0][0].co_name.encode())
        return [task, *(_labels(code).get(line, 0) for code, line in self._calls)]

    def is_elsewhere(self, own: Sequence[int], recorded: Sequence[int]) -> bool:
        """Return whether a recorded call site is in another task, or on another line that this release still has."""
        if own[0] != recorded[0]:
            return True
        for (code, _), own_label, label in zip(self._calls, own[1:], recorded[1:], strict=False):
            if label != own_label:
                return label in _labels(code).values()
        return False


@lru_cache(maxsize=1024)
def _labels(code: CodeType) -> dict[int, int]:
    """Return the label of each line of a function. Identical lines get new labels if one is added or removed."""
    by_text: defaultdict[str, list[int]] = defaultdict(list)
    for line in sorted({line for _, _, line in code.co_lines() if line}):
        by_text[_IGNORED.sub("", linecache.getline(code.co_filename, line))].append(line)
    return {
        line: crc32(f"{text} {number} {len(lines)}".encode())
        for text, lines in by_text.items()
        for number, line in enumerate(lines)
    }
