"""The caller's side of a streaming reply. It delivers the chunks in order, detects gaps, and controls the flow.

Flow control uses credit. A chunk costs 1, plus 1 for every 4 KiB, and the reader grants the writer a total cost up to
which it may send. So a slow reader slows down the writer, and no mailbox is needed. The window starts at `WINDOW`, and
grows if the reader is so fast that it would often wait for the credit's round trip.

A reply ends with the number of its last chunk, or with an error. Nothing is delivered after the end.
"""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress
from math import inf

from google.protobuf.message import DecodeError

from ...errors import AgentBusError, DeadlineExceeded, SchemaMismatch
from .._encoding._serialization import FAILURE_TYPE, Credit, LastPart, as_error
from .._requests._call_outcomes import TargetOutcomes
from .._requests._request_call import RequestCall, Responder, queue_timeout_text, resume
from ._port_requests import PATIENT, QUEUE_S, TIMED
from ._sending_port import Port

WINDOW = 64
"""The initial window, in units of cost. A slow reader stays at this value."""
MOST = 4096
"""The largest window, which is at most 16 MiB."""
QUICK_S = 0.05
"""The window grows if half of it is read within this many seconds."""
CONTACT_S = 5.0
"""Seconds within which an agent must send its first heartbeat."""
IN_PARTS = PATIENT._replace(window=WINDOW)
IN_TIME = TIMED._replace(window=WINDOW)
"""The options of a streaming request. `IN_TIME` is for a request with an explicit deadline."""


def cost(payload: bytes) -> int:
    """Return the credit that a chunk uses."""
    return 1 + (len(payload) >> 12)


class ResponderStream(Responder):
    """The state of one agent's streaming reply.

    Attributes:
        got: The number of the last chunk that arrived.
        taken: The total cost of the chunks that were read.
        until: The total cost up to which the writer may send.
        window: How far `until` was ahead of `taken` when it was granted.
        next: The value of `taken` at which more credit is granted.
        granted_s: When credit was last granted.
    """

    __slots__ = ("got", "granted_s", "next", "taken", "until", "window")

    def __init__(self, source: str, epoch: int, where: str, now: float) -> None:
        super().__init__(source, epoch, where, now)
        self.got = self.taken = 0
        self.until = self.window = WINDOW
        self.next = WINDOW >> 1
        self.granted_s = now


Item = tuple[ResponderStream | None, str | None, "bytes | AgentBusError | None"]
"""A chunk's stream, type name and bytes. An item without a type name ends the stream, and holds its error, if any."""


class ChunkQueue:
    """The unread chunks of one or more streaming replies.

    Attributes:
        items: The chunks and stream ends, in order of arrival.
        open: The number of calls that may still add items.
        waits_s: The loop time since which the reader has been waiting; None if it is not waiting.
    """

    __slots__ = ("_loop", "_wake", "items", "open", "waits_s")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._wake: asyncio.Future[None] | None = None
        self.items: deque[Item] = deque()
        self.open = 0
        self.waits_s: float | None = None

    def put(self, item: Item) -> None:
        """Add an item, and wake the reader."""
        self.items.append(item)
        self.wake()

    @property
    def sleeps(self) -> bool:
        """Whether the reader is waiting."""
        return self.waits_s is not None

    def wake(self) -> None:
        wake, self._wake, self.waits_s = self._wake, None, None
        if wake is not None and not wake.done():
            wake.set_result(None)

    def more(self) -> asyncio.Future[None]:
        """Return a future that completes when the reader should check the queue again."""
        self._wake = self._loop.create_future()
        self.waits_s = self._loop.time()
        return self._wake


class StreamingCall(RequestCall):
    """A request that accepts streaming replies. A whole reply counts as one chunk.

    Args:
        port: Sends the request and the credit.
        reading: Receives the chunks.
        what: Describes the request in error messages.
        of: The agent whose reply counts; empty for any agent.
        several: Whether several agents may reply.
        timeout_s: The time limit for the whole reply; infinite for no limit.
        idle_s: The time limit between two chunks; infinite for no limit.
        outcomes: Counts the end of each reply.
    """

    __slots__ = ("_contact_s", "_idle_s", "_outcomes", "_several", "_stop_s", "bus", "has_failed", "reading")
    strict = True
    in_parts = True
    first_sequence = 0
    """The number of the first attempt, if the request was sent again."""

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
        outcomes: TargetOutcomes | None = None,
    ) -> None:
        loop = port.bus.loop
        super().__init__(loop.create_future(), what, timeout_s, of, port)
        self.has_failed = False
        self.bus = port.bus
        now = loop.time()
        self.reading = reading
        self._several = several
        self._outcomes = outcomes
        self._idle_s = idle_s
        self._contact_s = now + (CONTACT_S if several or timeout_s == inf else timeout_s)
        self._stop_s = now + timeout_s
        reading.open += 1
        self.begin(port.bus.deadlines, min(self._contact_s, now + idle_s))

    def allow(self, seconds: float) -> None:
        self._contact_s += seconds

    def new_responder(self, source: str, epoch: int, where: str, now: float) -> Responder:
        return ResponderStream(source, epoch, where, now)

    # -- incoming messages -----------------------------------------------------------------------------------------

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
        elif number > responder.got:  # a lower number is a duplicate
            self._missing(responder, number - 1)
        elif number:
            pass
        else:
            try:
                count = LastPart.FromString(payload).parts
            except (DecodeError, UnicodeDecodeError) as error:
                self._give_up(
                    responder, SchemaMismatch(f"{self.what}: the end of the streaming reply cannot be parsed: {error}")
                )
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
                self._classify(error, payload)
                self.not_started = self.rejected
                self._over(flow, error)
            return
        self.reading.put((flow, kind, payload))
        self._over(flow, None)

    def signed(self, responder: Responder, parts: int, *, begun: bool) -> None:
        assert isinstance(responder, ResponderStream)
        super().signed(responder, 0, begun=begun)
        if parts > responder.got and not responder.over:
            self._missing(responder, parts)
        elif not begun and self._has_expired_in_queue(responder):
            self._give_up(responder, DeadlineExceeded(f"{self.what}: {queue_timeout_text(responder.source)}"))
        elif responder.taken:
            # New credit shows the writer that a slow reader still reads. It also replaces a lost message.
            responder.until = max(responder.until, responder.taken + responder.window)
            self._grant(responder)

    def _has_expired_in_queue(self, flow: ResponderStream) -> bool:
        """The agent checks the limit only when a handler becomes free, which may never happen."""
        waited_s = flow.heartbeat_s - flow.first_heartbeat_s
        return self.timeout_s == inf and waited_s >= QUEUE_S and not (flow.over or flow.got)

    def _flow(self, source: str) -> ResponderStream:
        responders = (self.responders or {}).values()
        found = next((each for each in responders if each.source == source and not each.over), None)
        if found is None:
            found = self.meet(source, 0, "", self.future.get_loop().time())
        assert isinstance(found, ResponderStream)
        return found

    def _missing(self, flow: ResponderStream, count: int) -> None:
        missing = f"part {count} is" if count == flow.got + 1 else f"parts {flow.got + 1} to {count} are"
        text = (
            f"{self.what}: {missing} missing, because a connection was lost. "
            "Send the request again only if it is safe to run twice."
        )
        self._interrupted(flow, DeadlineExceeded(text))

    def _interrupted(self, flow: ResponderStream, error: AgentBusError) -> None:
        if not resume(self, flow, error):
            self.interruption = error
            self._give_up(flow, error)

    def end_resumed(self, flow: ResponderStream, error: AgentBusError | None) -> None:
        """End a reply that was continued from its journal."""
        self._over(flow, error)

    def _give_up(self, flow: ResponderStream, error: AgentBusError) -> None:
        """End one agent's incomplete reply with an error, and cancel its handler."""
        self.bus.heartbeats.leave(self, flow)
        self._over(flow, error)

    def _over(self, flow: ResponderStream, error: AgentBusError | None) -> None:
        """Mark one agent's reply as ended."""
        flow.over = True
        self.count(error, flow.source)
        self.reading.put((flow, None, error))
        if not self._several:
            self._close()
        elif self.future.get_loop().time() >= self._contact_s:
            self._end_if_all_over()

    def count(self, error: BaseException | None, receiver: str = "") -> None:
        """Count the outcome of a reply."""
        self.has_failed |= error is not None
        if self._outcomes is not None and self.port is not None and not self.future.done():
            self._outcomes.count(error, self.port.source, receiver)

    def _close(self) -> None:
        """End the call. Handlers that still run are cancelled, either now or at their first heartbeat."""
        if not self.future.done():
            if self._several or not self.responders or not all(each.over for each in self.responders.values()):
                self.bus.heartbeats.leave(self)
            self.over = True
            self.future.set_result(("", b""))
            self.reading.open -= 1
            self.reading.wake()
            self.end()

    # -- failures and timeouts -------------------------------------------------------------------------------------

    def lost(self, responder: Responder, why: str) -> None:
        assert isinstance(responder, ResponderStream)
        self._interrupted(responder, DeadlineExceeded(f"{self.what}: {why}"))

    def lost_part(self, flow: ResponderStream, error: AgentBusError) -> None:
        """End a reply at a large chunk that could not be fetched."""
        self.reading.items = deque(item for item in self.reading.items if item[0] is not flow)
        self._give_up(flow, error)

    def fail(self, error: AgentBusError) -> None:
        if not self.future.done():
            self.count(error, self.receiver)
            self.reading.put((self._flow(self.of) if self.of else None, None, error))
            self._close()

    def nobody(self, note: str = "") -> None:
        if self._several:
            self._close()
        else:
            super().nobody(note)

    def expire(self) -> None:
        now, reading = self.future.get_loop().time(), self.reading
        idle_s = reading.waits_s + self._idle_s if reading.waits_s is not None else now + self._idle_s
        if now >= self._stop_s:
            self._late(f"its answer has not ended within {self.timeout_s:g} s (timeout_s)")
        elif now >= self._contact_s and not self.responders:
            if self._several:
                self._close()
            else:
                self._late(f"no heartbeat within {CONTACT_S:g} s. To wait longer for a blocked agent, set timeout_s=")
        elif idle_s <= now and not reading.items:
            self._late(f"no part for {self._idle_s:g} s (idle_s)")
        else:
            if self._several and now >= self._contact_s:
                self._end_if_all_over()
            following = [each for each in (self._contact_s, idle_s, self._stop_s) if now < each < inf]
            if following and not self.future.done():
                self.wait_until(min(following))

    def _late(self, why: str) -> None:  # pyright: ignore[reportIncompatibleMethodOverride]
        for flow in (self.responders or {}).values():
            if isinstance(flow, ResponderStream) and flow.queued and not flow.got:
                why += f", because {queue_timeout_text(flow.source)}"
                break
        self.fail(DeadlineExceeded(f"{self.what}: {why}{self.turn_hint()}"))

    def _end_if_all_over(self) -> None:
        if all(responder.over for responder in (self.responders or {}).values()):
            self._close()

    # -- credit ----------------------------------------------------------------------------------------------------

    def took(self, flow: ResponderStream) -> None:
        """Grant more credit after half of the window has been read."""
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
            with suppress(AgentBusError):  # disconnected; the credit is sent again at the next heartbeat
                self.port.put(flow.where, Credit(agent=flow.source, request=self.sequence, until=flow.until), 0, "")
