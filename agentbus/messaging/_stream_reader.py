"""Answers in parts, as their reader gets them: in order, counted, none missing.

A part costs 1, and 1 more for each 4 KiB. Its reader gives the writer credit, which is the total cost of the parts that
may be sent. So a slow reader slows its writer down, and no mailbox is needed. The credit lasts for `WINDOW` parts. It
grows for a reader that is so quick that it would often wait for the message with the next credit.

Invariants: an answer ends with its last part's number, or with an error; nothing comes after its end.
"""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress
from math import inf

from google.protobuf.message import DecodeError

from ..errors import AgentBusError, DeadlineExceeded, SchemaMismatch
from ._port import Port
from ._port_requests import PATIENT, TIMED
from ._request_call import RequestCall, Responder, resume
from ._serialization import FAILURE_TYPE, Credit, LastPart, as_error

WINDOW = 64
"""What the parts may cost that a writer is ahead of its reader at first, and of a slow one for ever."""
MOST = 4096
"""The same of the quickest reader: 16 MiB at most."""
QUICK_S = 0.05
"""If half of the credit lasts for less, it grows."""
CONTACT_S = 5.0
"""Seconds in which an agent has to give its first sign of life."""
IN_PARTS = PATIENT._replace(window=WINDOW)
IN_TIME = TIMED._replace(window=WINDOW)
"""What the requester of an answer in parts understands; the second for a request with a deadline."""


def cost(payload: bytes) -> int:
    """What a part costs."""
    return 1 + (len(payload) >> 12)


class ResponderStream(Responder):
    """The parts of one agent's answer.

    Attributes:
        got: the number of the last part that came.
        taken: what the parts cost that were read.
        until, window: the credit that was given, and what it was raised by.
        next: when they have cost that, more is given.
        granted_s: when credit was last given.
    """

    __slots__ = ("got", "granted_s", "next", "taken", "until", "window")

    def __init__(self, source: str, epoch: int, where: str, now: float) -> None:
        super().__init__(source, epoch, where, now)
        self.got = self.taken = 0
        self.until = self.window = WINDOW
        self.next = WINDOW >> 1
        self.granted_s = now


Item = tuple[ResponderStream | None, str | None, "bytes | AgentBusError | None"]
"""A part: its flow, type and bytes. Or, without a type, the end of a flow, with its error if it has failed."""


class ChunkQueue:
    """What has come of one answer, or of several, and is not read yet.

    Attributes:
        items: the parts and ends, in the order of their arrival.
        open: how many calls may bring more.
        waits_s: since when the reader waits; None: it does not.
    """

    __slots__ = ("_loop", "_wake", "items", "open", "waits_s")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._wake: asyncio.Future[None] | None = None
        self.items: deque[Item] = deque()
        self.open = 0
        self.waits_s: float | None = None

    def put(self, item: Item) -> None:
        """Something has come."""
        self.items.append(item)
        self.wake()

    @property
    def sleeps(self) -> bool:
        """Whether the reader waits."""
        return self.waits_s is not None

    def wake(self) -> None:
        """Lets the reader look."""
        wake, self._wake, self.waits_s = self._wake, None, None
        if wake is not None and not wake.done():
            wake.set_result(None)

    def more(self) -> asyncio.Future[None]:
        """Ends when there is something to look at."""
        self._wake = self._loop.create_future()
        self.waits_s = self._loop.time()
        return self._wake


class StreamingCall(RequestCall):
    """A request whose answers may come in parts. A whole answer is one part.

    Args:
        port: sends it, and the credit.
        reading: where the parts go.
        what: the text for errors.
        of: the agent whose answer counts; empty for any.
        several: whether several agents answer.
        timeout_s: the longest time for all parts; infinite for no limit.
        idle_s: the longest time without a part, likewise.
    """

    __slots__ = ("_contact_s", "_idle_s", "_several", "_stop_s", "bus", "reading")
    strict = True
    in_parts = True

    def __init__(
        self,
        port: Port,
        reading: ChunkQueue,
        what: str,
        *,
        of: str = "",
        several: bool = False,
        timeout_s: float = inf,
        idle_s: float = inf,
    ) -> None:
        loop = port.bus.loop
        super().__init__(loop.create_future(), what, timeout_s, of, port)
        self.bus = port.bus
        now = loop.time()
        self.reading = reading
        self._several = several
        self._idle_s = idle_s
        self._contact_s = now + (CONTACT_S if several or timeout_s == inf else timeout_s)
        self._stop_s = now + timeout_s
        reading.open += 1
        self.begin(port.bus.deadlines, min(self._contact_s, now + idle_s))

    def allow(self, seconds: float) -> None:
        self._contact_s += seconds

    def new_responder(self, source: str, epoch: int, where: str, now: float) -> Responder:
        return ResponderStream(source, epoch, where, now)

    # -- what comes ------------------------------------------------------------------------------------------------

    def part(self, kind: str, responder: Responder, payload: bytes, number: int) -> None:
        assert isinstance(responder, ResponderStream)
        if responder.over or responder.resumed:
            return
        if number == responder.got + 1:
            responder.got = number
            if number == 1 or self.reading.sleeps:
                self.reading.put((responder, kind, payload))
            else:
                self.reading.items.append((responder, kind, payload))
        elif number > responder.got:  # else the network has brought it twice
            self._missing(responder, number - 1)
        elif number:
            pass
        else:
            try:
                count = LastPart.FromString(payload).parts
            except DecodeError as error:
                self._give_up(responder, SchemaMismatch(f"{self.what}: not the end of an answer: {error}"))
                return
            if count == responder.got:
                self._over(responder, None)
            else:
                self._missing(responder, count)

    def answer(self, kind: str, source: str, payload: bytes) -> None:
        flow = self._flow(source)
        if flow.over:
            return
        if kind == FAILURE_TYPE:
            if not resume(self, flow, error := as_error(payload)):
                self._over(flow, error)
            return
        self.reading.put((flow, kind, payload))
        self._over(flow, None)

    def signed(self, responder: Responder, parts: int, *, begun: bool) -> None:
        assert isinstance(responder, ResponderStream)
        super().signed(responder, 0, begun=begun)
        if parts > responder.got and not responder.over:
            self._missing(responder, parts)
        elif responder.taken:
            # New credit shows the writer that a slow reader still reads. It also replaces a lost message.
            responder.until = max(responder.until, responder.taken + responder.window)
            self._grant(responder)

    def _flow(self, source: str) -> ResponderStream:
        responders = (self.responders or {}).values()
        found = next((each for each in responders if each.source == source and not each.over), None)
        if found is None:
            found = self.meet(source, 0, "", self.future.get_loop().time())
        assert isinstance(found, ResponderStream)
        return found

    def _missing(self, flow: ResponderStream, count: int) -> None:
        missing = f"part {count} is" if count == flow.got + 1 else f"parts {flow.got + 1} to {count} are"
        text = f"{self.what}: {missing} missing: a connection was lost meanwhile: ask again"
        self._interrupted(flow, DeadlineExceeded(text))

    def _interrupted(self, flow: ResponderStream, error: AgentBusError) -> None:
        if not resume(self, flow, error):
            self._give_up(flow, error)

    def end_resumed(self, flow: ResponderStream, error: AgentBusError | None) -> None:
        """An answer that was continued from its journal has ended."""
        self._over(flow, error)

    def _give_up(self, flow: ResponderStream, error: AgentBusError) -> None:
        """One agent's answer can't be had whole: ends its work."""
        self.bus.lookout.leave(self, flow)
        self._over(flow, error)

    def _over(self, flow: ResponderStream, error: AgentBusError | None) -> None:
        """One agent's answer has ended."""
        flow.over = True
        self.reading.put((flow, None, error))
        if not self._several:
            self._close()
        elif self.future.get_loop().time() >= self._contact_s:
            self._end_if_all_over()

    def _close(self) -> None:
        """No more will come. Whoever still works at an answer may stop, now or at its first sign of life."""
        if not self.future.done():
            if self._several or not self.responders or not all(each.over for each in self.responders.values()):
                self.bus.lookout.leave(self)
            self.over = True
            self.future.set_result(("", b""))
            self.reading.open -= 1
            self.reading.wake()
            self.end()

    # -- what does not come ----------------------------------------------------------------------------------------

    def lost(self, responder: Responder, why: str) -> None:
        assert isinstance(responder, ResponderStream)
        self._interrupted(responder, DeadlineExceeded(f"{self.what}: {why}"))

    def lost_part(self, flow: ResponderStream, error: AgentBusError) -> None:
        """A part has come that can't be had whole: its answer ends there."""
        self.reading.items = deque(item for item in self.reading.items if item[0] is not flow)
        self._give_up(flow, error)

    def fail(self, error: AgentBusError) -> None:
        if not self.future.done():
            self.reading.put((self._flow(self.of) if self.of else None, None, error))
            self._close()

    def nobody(self) -> None:
        if self._several:
            self._close()
        else:
            super().nobody()

    def expire(self) -> None:
        now, reading = self.future.get_loop().time(), self.reading
        idle_s = reading.waits_s + self._idle_s if reading.waits_s is not None else now + self._idle_s
        if now >= self._stop_s:
            self._late(f"its answer has not ended within {self.timeout_s:g} s (timeout_s)")
        elif now >= self._contact_s and not self.responders:
            if self._several:
                self._close()
            else:
                self._late(f"no sign of life within {CONTACT_S:g} s: an agent of an earlier release needs timeout_s=")
        elif idle_s <= now and not reading.items:
            self._late(f"no part for {self._idle_s:g} s (idle_s)")
        else:
            if self._several and now >= self._contact_s:
                self._end_if_all_over()
            following = [each for each in (self._contact_s, idle_s, self._stop_s) if now < each < inf]
            if following and not self.future.done():
                self.wait_until(min(following))

    def _late(self, why: str) -> None:  # pyright: ignore[reportIncompatibleMethodOverride]
        self.fail(DeadlineExceeded(f"{self.what}: {why}{self.turn_hint()}"))

    def _end_if_all_over(self) -> None:
        if all(responder.over for responder in (self.responders or {}).values()):
            self._close()

    # -- credit ----------------------------------------------------------------------------------------------------

    def took(self, flow: ResponderStream) -> None:
        """Half of the credit was read: gives more."""
        if flow.over:
            return
        now = self.future.get_loop().time()
        if now - flow.granted_s < QUICK_S:
            flow.window = min(MOST, 2 * flow.window)
        elif flow.window > WINDOW:
            flow.window >>= 1
        flow.granted_s = now
        flow.until = flow.taken + flow.window
        flow.next = flow.taken + (flow.window >> 1)
        self._grant(flow)

    def _grant(self, flow: ResponderStream) -> None:
        if flow.where and self.port is not None:
            with suppress(AgentBusError):  # there is no link: the next sign of life brings it again
                self.port.put(flow.where, Credit(agent=flow.source, request=self.sequence, until=flow.until), 0, "")
