"""Backpressure for one-way messages to an agent. The sender keeps pace with the agent, and notices when it is gone.

A broker disconnects a client that reads too slowly, and the waiting messages are lost. So the sender pings the agent's
node after every `STEP` bytes. The reply proves that the node has read those bytes. The sender waits while the previous
ping is unanswered, so at most two steps and one message are in flight.

The sender also pings at the first message, and then every `CHECK_S` while it keeps sending. If the broker reports no
subscriber, the messages since the last reply are counted as lost.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from ...errors import AgentBusError, NoResponders
from ._pending_calls import CallRegistry
from ._ping import PingCall
from ._request_call import ControlPort, RequestCall

STEP = 512 * 1024
"""Bytes between two pings."""
PATIENCE_S = 30.0
"""Seconds to wait for the reply to a ping."""
CHECK_S = 5.0
"""Seconds after which the next message triggers a ping."""


class SendWindow:
    """Limits the bytes in flight from one sender to one agent.

    Args:
        port: The sender's port.
        to: The agent's name.
        loop: The node's event loop.
        calls: The node's open calls.
        on_no_subscriber: Called with the agent's name and the number of messages that had no subscriber.
    """

    __slots__ = (
        "_asked_s",
        "_asking",
        "_calls",
        "_loop",
        "_on_no_subscriber",
        "_port",
        "_to",
        "_unasked",
        "_undelivered",
    )

    def __init__(
        self,
        port: ControlPort,
        to: str,
        loop: asyncio.AbstractEventLoop,
        calls: CallRegistry,
        on_no_subscriber: Callable[[str, int], None],
    ) -> None:
        self._loop = loop
        self._calls = calls
        self._on_no_subscriber = on_no_subscriber
        self._port = port
        self._to = to
        self._asking: RequestCall | None = None
        self._asked_s = float("-inf")
        self._unasked = 0
        self._undelivered = 0

    def sent(self, size: int) -> bool:
        """Count a message of `size` bytes. Return whether the sender must await `keep_pace` before the next one."""
        self._unasked += size
        self._undelivered += 1
        if self._unasked >= STEP:
            return True
        if self._asking is None and self._loop.time() - self._asked_s >= CHECK_S:
            self._ask()
        return False

    async def keep_pace(self) -> None:
        """Wait until more may be sent."""
        while self._asking is not None:
            await asyncio.wait((self._asking.future,))
        if self._unasked >= STEP:  # otherwise another task has sent the ping meanwhile
            self._ask()

    def _ask(self) -> None:
        self._unasked = 0
        self._asked_s = self._loop.time()
        self._asking = PingCall(self._loop.create_future(), self._to, self, PATIENCE_S)
        self._port.ping(self._asking)

    def answered(self, call: RequestCall, error: AgentBusError | None) -> None:
        """Handle the end of a ping."""
        self._asking = None
        call.end()
        self._calls.remove(call)
        if isinstance(error, NoResponders):
            self._on_no_subscriber(self._to, self._undelivered)
        self._undelivered = 0
