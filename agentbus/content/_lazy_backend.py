"""Open a node's content backend only when content is used locally or requested by another node."""

from __future__ import annotations

import os
from asyncio import TimerHandle
from pathlib import Path

from ..errors import Closed
from ..messaging._bus import Bus
from ..messaging._inbound_message import Inbound
from ..messaging._sending_port import Port
from ._group_key_handling import Hosted
from ._node_backend import ContentBackend
from ._public_api import Content
from ._store_location_and_limit import REPLICATED, content_folder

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
        self, bus: Bus, port: Port, folder: Path | None, hosted: Hosted = tuple[object], *, answers: bool = True
    ) -> None:
        self._hosted = hosted
        self._bus = bus
        self._port = port
        self._folder = folder
        self._process = os.getpid()
        self._station: ContentBackend | None = None
        listeners = ((QUERY, self._asked), (COPIES, self._counted)) if answers else ()
        self._questions = [bus.listen(bus.subjects.all(name), listener, name) for name, listener in listeners]
        self._timer: TimerHandle | None = None
        if answers and not bus.transport.url.startswith("memory:"):  # With memory://, all nodes are in this process.
            self._timer = bus.loop.call_later(REPLICAS_S, self.look_after_copies)

    @property
    def opened(self) -> bool:
        """Whether the store and the exchange are in use."""
        return self._station is not None

    def content(self, port: Port) -> Content:
        """Return the `Content` API for the owner of a port."""
        return Content(self.station(), port)

    def station(self) -> ContentBackend:
        """Return the backend, and create it on the first call. Raises `Closed` in a forked process."""
        if os.getpid() != self._process:
            raise Closed("this node belongs to the parent process. Start a new node in each forked process")
        if self._station is None:
            self._station = ContentBackend(self._bus, self._port, self._folder, self._hosted)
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
        if self._timer is not None:
            self._timer.cancel()
        for questions in self._questions:
            questions.unsubscribe()
        if self._station is not None:
            await self._station.close()
