"""Load and open the content store only when a node needs it.

The content store is a capability, and most nodes never use it. But a node must answer for the content on its disk from
its start, and any message may turn out to exceed the broker's size limit. This module is the small part that therefore
stays in the core. It imports `agentbus.content` at the first query, large message or use of ``ctx.content``.
"""

from __future__ import annotations

import os
from asyncio import TimerHandle
from collections.abc import Callable, Iterable
from pathlib import Path

from .. import _upward as upward
from .._concurrency._platform import require_unix
from .._concurrency._tasks import cancel
from .._support._file_operations import WINDOWS
from .._support._state_folders import REPLICATED, content_folder
from ..errors import Closed, ContentFailed
from ..messaging._bus import Bus
from ..messaging._durable._durable_streams import DurableStreams
from ..messaging._encoding._inbound_message import Inbound
from ..messaging._encoding._serialization import LargeMessage
from ..messaging._pipeline._large_message_sender import PayloadStore
from ..messaging._ports._sending_port import Port

QUERY = "agentbus.wire.v1.ContentQuery"
"""The message type that asks which nodes have some content."""
COPIES = "agentbus.wire.v1.CopiesQuery"
"""The message type that asks which stores can keep replicas."""

REPLICAS_S = 5.0
"""Seconds after its start at which a node checks whether its store has replicated content."""


class LazyContentService:
    """Creates the `ContentBackend` on demand, so that a node without content opens no store.

    Args:
        folder: The folder of the store, or None for the user's default store.
        hosted: Returns the node's agents and identity, which may hold group keys.
        answers: Whether the node may subscribe to content queries. Enrollers and observers may not.
    """

    def __init__(
        self,
        bus: Bus,
        port: Port,
        folder: Path | None,
        hosted: Callable[[], Iterable[object]] = tuple[object],
        *,
        answers: bool = True,
    ) -> None:
        self._hosted = hosted
        self._bus = bus
        self._port = port
        self._folder = folder
        self._process = os.getpid()
        self._station: upward.ContentBackend | None = None
        answers = answers and not WINDOWS
        listeners = ((QUERY, self._asked), (COPIES, self._counted)) if answers else ()
        self._questions = [bus.listen(bus.subjects.all(name), listener, name) for name, listener in listeners]
        self._timer: TimerHandle | None = None
        if answers and not bus.transport.url.startswith("memory:"):  # With memory://, all nodes are in this process.
            self._timer = bus.loop.call_later(REPLICAS_S, self.look_after_copies)

    @property
    def opened(self) -> bool:
        """Whether the store and the exchange are in use."""
        return self._station is not None

    def content(self, port: Port) -> upward.Content:
        """Return the `Content` API for the owner of a port."""
        return upward.Content(self.station(), port)

    def station(self) -> upward.ContentBackend:
        """Return the backend, and create it on the first call. Raises `Closed` in a forked process."""
        if os.getpid() != self._process:
            raise Closed("this node belongs to the parent process. Start a new node in each forked process")
        if self._station is None:
            require_unix("the content store", error=ContentFailed)
            self._station = upward.ContentBackend(self._bus, self._port, self._folder, self._hosted)
            for questions in self._questions:
                questions.unsubscribe()  # The backend has its own subscriptions.
        return self._station

    def look_after_copies(self) -> None:
        """Open the store if it contains replicated content."""
        if ((self._folder or content_folder()) / REPLICATED).exists():
            self.station()

    def _asked(self, inbound: Inbound) -> None:
        if (self._folder or content_folder()).exists():
            self.station().exchange.asked(inbound)

    def _counted(self, inbound: Inbound) -> None:
        self.station().replicas.heard(inbound)  # A store that is still empty can keep replicas, too.

    async def close(self) -> None:
        """Stop all downloads, and stop answering queries."""
        cancel(self._timer)
        for questions in self._questions:
            questions.unsubscribe()
        if self._station is not None:
            await self._station.close()


class LazyPayloadStore:
    """A `PayloadStore` that creates the real store for the first large message."""

    def __init__(self, port: Port, content: LazyContentService, streams: DurableStreams) -> None:
        self._port = port
        self._content = content
        self._streams = streams
        self._store: PayloadStore | None = None

    def _open(self) -> PayloadStore:
        if self._store is None:
            feature = "the content store, which carries messages above the broker's size limit,"
            require_unix(feature, "Send smaller messages, raise the server's max_payload", ContentFailed)
            self._store = upward.LargeMessageStore(self._port, self._content.station, self._streams)
        return self._store

    async def add(self, kind: str, payload: bytes, subject: str) -> LargeMessage:
        """See `PayloadStore.add`."""
        return await self._open().add(kind, payload, subject)

    async def keep(self, kind: str, payload: bytes, timeout_s: float, where: str = "", hops: int = 0) -> LargeMessage:
        """See `PayloadStore.keep`."""
        return await self._open().keep(kind, payload, timeout_s, where, hops)

    async def fetch(self, reference: LargeMessage, subject: str) -> bytes:
        """See `PayloadStore.fetch`."""
        return await self._open().fetch(reference, subject)

    async def given(self, timeout_s: float) -> None:
        """See `PayloadStore.given`."""
        if self._store is not None:
            await self._store.given(timeout_s)

    def close(self) -> None:
        """See `PayloadStore.close`."""
        if self._store is not None:
            self._store.close()
