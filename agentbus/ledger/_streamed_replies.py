"""Answers in parts of agents that talk: one record has the whole answer, where each word is a message. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from ..messaging._serialization import Frame, as_error

LONGEST_S = 10.0
"""Seconds after which the parts so far get a record, so that a killed process takes few words along."""
MOST = 1024
"""Answers that are gathered at a time."""


class Answer:
    """Parts of one answer.

    Attributes:
        subject: where they go.
        type: their full protobuf name.
        since_us: when the first was taken, microseconds since 1970.
        payloads: the parts.
        size: their bytes.
        frame, index: the last message of the answer so far: its frame, and its place there.
        outcome: the name of the type of the error that broke the answer off; empty for none.
    """

    __slots__ = ("frame", "index", "outcome", "payloads", "since_us", "size", "subject", "type")

    def __init__(self, subject: str, type_name: str, since_us: int) -> None:
        self.subject = subject
        self.type = type_name
        self.since_us = since_us
        self.payloads: list[bytes] = []
        self.size = 0
        self.frame: Frame
        self.index = 0
        self.outcome = ""


class Answers:
    """The answers that a node is giving."""

    def __init__(self) -> None:
        self._open: dict[tuple[str, int], Answer] = {}

    def __len__(self) -> int:
        return len(self._open)

    def take(self, subject: str, frame: Frame, now_us: int, longest: int) -> Iterator[Answer]:
        """Takes the parts in a frame, and returns what is to be recorded now.

        Args:
            longest: bytes of parts that one record may have.
        """
        for index, (request, part) in enumerate(zip(frame.answers, frame.parts, strict=True)):
            key, payload = (subject, request), frame.payloads[index]
            answer = self._open.get(key)
            if answer is not None and (part == 0 or answer.size + len(payload) > longest):
                if part == 0:
                    answer.frame, answer.index = frame, index
                yield self._open.pop(key)
                answer = None
            if part == 0:
                continue
            if answer is None:
                if len(self._open) >= MOST:
                    yield self._open.pop(next(iter(self._open)))
                answer = self._open[key] = Answer(subject, frame.type, now_us)
            answer.payloads.append(payload)
            answer.size += len(payload)
            answer.frame, answer.index = frame, index

    def fail(self, subject: str, frame: Frame) -> Iterator[Answer]:
        """Takes a frame of errors, and returns the answers that they break off."""
        for index, request in enumerate(frame.answers):
            answer = self._open.pop((subject, request), None)
            if answer is not None:
                answer.frame, answer.index = frame, index
                error = as_error(frame.payloads[index])
                answer.outcome = getattr(error, "error_type", "") or type(error).__name__
                yield answer

    def since(self, before_us: float) -> Iterator[Answer]:
        """Returns the answers whose first part was taken by that time. What follows of them gets records of its own."""
        for key in [key for key, answer in self._open.items() if answer.since_us <= before_us]:
            yield self._open.pop(key)
