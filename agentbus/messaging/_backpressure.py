"""Messages that want no answer, on their way to one agent: the sender keeps pace with it, and notices that it is gone.

A broker closes the connection of a client that reads too slowly, and the waiting messages are lost. So after each
`STEP` bytes the sender asks the agent's node for an answer, which arrives only after these bytes were read. It waits
while the answer before is missing. At most two steps and one message are on their way.

It asks at the first message, too, and then every `CHECK_S` while there are more. If the broker says that nobody
listens, the messages since the last answer are lost, and counted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from ..errors import AgentBusError, NoResponders
from ._call_registry import CallRegistry
from ._ping import PingCall
from ._request_call import ControlPort, RequestCall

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

    __slots__ = ("_asked_s", "_asking", "_calls", "_loop", "_on_unheard", "_port", "_to", "_unasked", "_unheard")

    def __init__(
        self,
        port: ControlPort,
        to: str,
        loop: asyncio.AbstractEventLoop,
        calls: CallRegistry,
        on_unheard: Callable[[str, int], None],
    ) -> None:
        self._loop = loop
        self._calls = calls
        self._on_unheard = on_unheard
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
        if self._asking is None and self._loop.time() - self._asked_s >= CHECK_S:
            self._ask()
        return False

    async def keep_pace(self) -> None:
        """Returns when more may be sent."""
        while self._asking is not None:
            await asyncio.wait((self._asking.future,))
        if self._unasked >= STEP:  # else another call has asked meanwhile
            self._ask()

    def _ask(self) -> None:
        self._unasked = 0
        self._asked_s = self._loop.time()
        self._asking = PingCall(self._loop.create_future(), self._to, self, PATIENCE_S)
        self._port.ping(self._asking)

    def check_no_more(self) -> None:
        """The agent's node is of an earlier release, and counts each question as a message that it can't handle."""
        self._asked_s = float("inf")

    def answered(self, call: RequestCall, error: AgentBusError | None) -> None:
        """The sign has come, or never will."""
        self._asking = None
        call.end()
        self._calls.remove(call)
        if isinstance(error, NoResponders):
            self._on_unheard(self._to, self._unheard)
        self._unheard = 0
