"""Frames that are handed over within a process, and never become bytes.

Only those are that would come out of their bytes as they went in. Their payloads are serialized, as in any other frame:
sender and receiver never share a message.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol, cast

from ..transports._interface import Receiver, Subscription, Transport
from ._serialization import Cause, Frame

Take = Callable[[str, Frame, str], None]
"""Takes a frame that was handed over: its subject, the frame, and where answers go."""


class Handing(Protocol):
    """A transport that can hand frames over."""

    @property
    def hands_over(self) -> bool:
        """Whether it does."""
        ...

    def hand(self, subject: str, whole: Frame, size: int, reply: str) -> None:
        """Like `Transport.send`, for a frame, which nobody may change any more. Receivers that are not of `hear` get
        ``bytes(whole)``. `size`: about as many bytes."""
        ...

    def hear(
        self, subject: str, receiver: Receiver, queue: str, kind: type[Frame], take: Take, near: object
    ) -> Subscription:
        """Like `Transport.subscribe`; but frames that are handed over go to `take`, and `at_once` finds `near`."""
        ...

    def at_once(self, subject: str) -> object:
        """The `near` of the only subscription to a subject, if what is told to it now overtakes nothing; else None."""
        ...


def is_plain(cause: Cause) -> bool:
    """Whether a cause would come out of a frame's bytes as it went in. A trace would be in another column."""
    return not cause.trace and (cause.message + cause.first).isascii()


def stays_equal(frame: Frame) -> bool:
    """Whether a frame would come out of its bytes as it went in."""
    return not frame.traces and all(is_plain(cause) for cause, _ in frame.causes)


def handing(transport: Transport) -> Handing | None:
    """The transport, if it hands frames over."""
    if not hasattr(type(transport), "hands_over"):  # one that passes all else on to another may look at what is sent
        return None
    found = cast(Handing, transport)
    return found if found.hands_over else None
