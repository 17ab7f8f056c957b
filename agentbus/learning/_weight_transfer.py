"""Transfer weights that are too large for one message directly from memory to memory, in chunks.

agentbus can carry large messages as content, but hashing them on both sides and writing them to disk takes longer than
the transfer itself.

The receiver therefore requests ranges of bytes, and names subjects that only the two nodes know. The chunks arrive
there without an envelope, in the order of the requests. `WeightDownload` is the receiver's side.
"""

from __future__ import annotations

import asyncio
import secrets
from collections import deque
from contextlib import closing, suppress
from hashlib import sha256
from typing import TYPE_CHECKING

from .._concurrency._tasks import spawn
from .._lowlevel import full_name
from .._lowlevel.flow_control import receive_window
from ..errors import AgentBusError, Refused
from ._codec import Freight, FreightRequest
from ._weight_download import PIECE, WeightDownload
from ._weight_serialization import room

if TYPE_CHECKING:
    from .._lowlevel import Bus, Port
    from .._lowlevel.frames import Inbound

INLINE_BYTES = 128 << 10
"""Weights up to this size travel in the message itself, which occupies a line of 2 Mbit/s for half a second."""


class WeightServer:
    """Serves and downloads large weights. Each node has one instance, ``bus.shared(WeightServer)``."""

    def __init__(self, bus: Bus) -> None:
        self._bus = bus
        self._goods: dict[str, memoryview] = {}
        self._requests: deque[FreightRequest] = deque()  # A task serves them while there are any.
        self._window = receive_window(bus.transport)
        bus.hear(full_name(FreightRequest), self._asked)

    # -- serving ---------------------------------------------------------------------------------------------------

    def offer(self, data: memoryview) -> Freight:
        """Serve these bytes until `withdraw`, to any node that has the returned message."""
        token = secrets.token_hex(12)
        self._goods[token] = data
        digest = sha256(data).digest() if self._bus.guard is not None else b""  # the pieces are not signed
        return Freight(inbox=self._bus.inbox, token=token, size=len(data), sha256=digest)

    def withdraw(self, freight: Freight) -> None:
        """Stop serving the bytes of an offer."""
        self._goods.pop(freight.token, None)

    def _asked(self, inbound: Inbound) -> None:
        for payload in inbound.frame.payloads:
            request = FreightRequest.FromString(payload)
            if not self._bus.subjects.is_inbox(request.subject) or request.token not in self._goods:
                continue
            self._requests.append(request)
            if len(self._requests) == 1:
                spawn(self._serve(), f"{self._bus.node}: send weights")

    async def _serve(self) -> None:
        try:
            while self._requests:
                with suppress(AgentBusError):  # The connection is down. The receiver will ask again.
                    await self._send(self._requests[0])
                self._requests.popleft()
        finally:
            self._requests.clear()

    async def _send(self, request: FreightRequest) -> None:
        """Send the requested range, unless the offer is withdrawn first."""
        transport = self._bus.transport
        at = request.at
        while (data := self._goods.get(request.token)) is not None and at < min(request.until, len(data)):
            if transport.congested:
                await transport.writable()
            end = min(at + PIECE, at + transport.max_payload, request.until)
            transport.send(request.subject, bytes(data[at:end]))
            at = end
            await asyncio.sleep(0)  # A chunk that is alone in its loop iteration is written without a copy.

    # -- fetching --------------------------------------------------------------------------------------------------

    async def fetch(self, freight: Freight, port: Port) -> memoryview:
        """Download the bytes that another node offers. Cancel the call to give up.

        Args:
            port: sends the requests.

        Raises:
            NoResponders, DeadlineExceeded: the other node has gone, or has withdrawn the offer.
            Refused: the data is too large for this machine, or does not match its hash.
        """
        try:
            data = room(freight.size)
        except MemoryError, OverflowError, ValueError:
            raise Refused(f"this machine cannot allocate {freight.size} bytes for the weights") from None
        download = WeightDownload(
            freight, data, transport=self._bus.transport, inbox=self._bus.inbox, window=self._window, notify=port.notify
        )
        with closing(download):
            await download.run()
        if freight.sha256 and sha256(data).digest() != freight.sha256:
            raise Refused("the received weights do not match their hash")
        return data
