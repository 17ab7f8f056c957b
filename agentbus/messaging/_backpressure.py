"""Messages that want no answer, on their way to one agent: the sender keeps pace with it, and notices that it is gone.

A broker closes the connection of a client that reads too slowly, and the waiting messages are lost. So after each
`STEP` bytes the sender asks the agent's node for an answer, which arrives only after these bytes were read. It waits
while the answer before is missing. At most two steps and one message are on their way.

It asks at the first message, too, and then every `CHECK_S` while there are more. If the broker says that nobody
listens, the messages since the last answer are lost, and counted.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Protocol

from ..errors import AgentBusError, NoResponders
from ._request_call import RequestCall
from ._serialization import FAILURE_TYPE, Pace

if TYPE_CHECKING:
    from ._port import Port

STEP = 512 * 1024
"""Bytes after which a sign is asked for."""
PATIENCE_S = 30.0
"""Seconds after which a sign is not waited for any longer."""
CHECK_S = 5.0
"""Seconds after which a sign is asked for at the next message."""


class SendWindow:
    """The messages of one sender that are on their way to one agent.

    Args:
        port: the sender's.
        to: the agent's name.
    """

    __slots__ = ("_asked_s", "_asking", "_port", "_to", "_unasked", "_unheard")

    def __init__(self, port: Port, to: str) -> None:
        self._port = port
        self._to = to
        self._asking: RequestCall | None = None
        self._asked_s = float("-inf")
        self._unasked = 0
        self._unheard = 0

    def sent(self, size: int) -> bool:
        """A message of that size is on its way. Returns whether to `keep_pace` before the next."""
        self._unasked += size
        self._unheard += 1
        if self._unasked >= STEP:
            return True
        if self._asking is None and self._port.bus.loop.time() - self._asked_s >= CHECK_S:
            self._ask()
        return False

    async def keep_pace(self) -> None:
        """Returns when more may be sent."""
        while self._asking is not None:
            await asyncio.wait((self._asking.future,))
        if self._unasked >= STEP:  # else another call has asked meanwhile
            self._ask()

    def _ask(self) -> None:
        port = self._port
        loop = port.bus.loop
        self._unasked = 0
        self._asked_s = loop.time()
        self._asking = call = PingCall(loop.create_future(), self._to, self, PATIENCE_S)
        call.begin(port.bus.deadlines, self._asked_s + PATIENCE_S)
        try:
            port.ask(port.route_to(Pace(), Pace, self._to, 0), Pace(), call, PATIENCE_S, "")
        except AgentBusError as error:
            call.fail(error)

    def check_no_more(self) -> None:
        """The agent's node is of an earlier release, and counts each question as a message that it can't handle."""
        self._asked_s = float("inf")

    def answered(self, call: RequestCall, error: AgentBusError | None) -> None:
        """The sign has come, or never will."""
        self._asking = None
        call.end()
        self._port.bus.calls.remove(call)
        if isinstance(error, NoResponders):
            self._port.bus.unheard(self._to, self._unheard)
        self._unheard = 0


class PingListener(Protocol):
    """Asks an agent's node for a sign."""

    def check_no_more(self) -> None:
        """The agent's node is of an earlier release. `answered` follows."""
        ...

    def answered(self, call: RequestCall, error: AgentBusError | None) -> None:
        """The sign has come, or never will."""
        ...


class PingCall(RequestCall):
    """Asks for a sign. Everything that comes in answer is one: an older node knows no `Pace`, and says so."""

    __slots__ = ("_asker",)

    def __init__(
        self, future: asyncio.Future[tuple[str, bytes]], to: str, asker: PingListener, timeout_s: float
    ) -> None:
        super().__init__(future, f"what is sent to {to!r}", timeout_s, to)
        self._asker = asker

    def answer(self, kind: str, source: str, payload: bytes) -> None:
        if kind == FAILURE_TYPE:
            self._asker.check_no_more()
        self._end(None)

    def fail(self, error: AgentBusError) -> None:
        self._end(error)

    def _end(self, error: AgentBusError | None) -> None:
        if not self.future.done():
            self.future.set_result(("", b""))
            self._asker.answered(self, error)
