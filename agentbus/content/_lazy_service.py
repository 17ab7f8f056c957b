"""A node's door for content. It imports and opens little until content is used here, or others ask for it."""

from __future__ import annotations

import os
from asyncio import TimerHandle
from pathlib import Path

from ..errors import Closed
from ..messaging._bus import Bus
from ..messaging._inbound_message import Inbound
from ..messaging._port import Port
from ._backend import ContentBackend
from ._group_encryption import Hosted
from ._service import Content
from ._settings import REPLICATED, content_folder

QUERY = "agentbus.wire.v1.ContentQuery"
"""The type of the question who has some content."""
COPIES = "agentbus.wire.v1.CopiesQuery"
"""The type of the question which stores are there to keep copies."""

REPLICAS_S = 5.0
"""Seconds after its start at which a node looks whether there is content of which it has to keep several copies."""


class LazyContentService:
    """One node's.

    Args:
        bus, port: the node's.
        folder: of its store; None for the user's.
        hosted: the node's agents and identity, which may have keys of groups.
        answers: whether it may hear who asks for content. Enrollers and observers may not.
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
        heard = ((QUERY, self._asked), (COPIES, self._counted)) if answers else ()
        self._questions = [bus.listen(bus.subjects.all(name), listener, name) for name, listener in heard]
        self._timer: TimerHandle | None = None
        if answers and not bus.transport.url.startswith("memory:"):  # all nodes are in this process then
            self._timer = bus.loop.call_later(REPLICAS_S, self.look_after_copies)

    @property
    def opened(self) -> bool:
        """Whether the store and the exchange are in use."""
        return self._station is not None

    def content(self, port: Port) -> Content:
        """The content as the owner of a port sees it."""
        return Content(self.station(), port)

    def station(self) -> ContentBackend:
        """The node's store and exchange, made at the first call. Raises `Closed` in a forked process."""
        if os.getpid() != self._process:
            raise Closed("this node belongs to the parent process. Start a new node in each forked process")
        if self._station is None:
            self._station = ContentBackend(self._bus, self._port, self._folder, self._hosted)
            for questions in self._questions:
                questions.unsubscribe()  # it listens itself
        return self._station

    def look_after_copies(self) -> None:
        """Opens the store if there is content in it of which there are to be several copies."""
        if ((self._folder or content_folder()) / REPLICATED).exists():
            self.station()

    def _asked(self, inbound: Inbound) -> None:
        if (self._folder or content_folder()).exists():
            self.station().exchange.asked(inbound)

    def _counted(self, inbound: Inbound) -> None:
        self.station().replicas.heard(inbound)  # a store that has had nothing yet can keep copies, too

    async def close(self) -> None:
        """Ends downloads, and answers no more."""
        if self._timer is not None:
            self._timer.cancel()
        for questions in self._questions:
            questions.unsubscribe()
        if self._station is not None:
            await self._station.close()
