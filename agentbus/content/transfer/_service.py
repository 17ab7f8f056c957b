"""One node's part in the exchange of content: it gives what its store has, and fetches what it lacks."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from ...messaging._bus import Bus
from ...messaging._inbound_message import Inbound
from ...messaging._port import Port
from ._codec import HELD, QUERY, REQUEST, read_held, read_subject
from ._congestion_window import MOST
from ._downloader import Fetch, Progress
from ._provider import ProviderResponder
from ._uploader import Uploader

if TYPE_CHECKING:
    from ...transports._interface import Headers, Subscription
    from .._cid import Cid
    from ..store import BlockStore, Tree


class Exchange:
    """One for each node.

    Args:
        bus: the node's.
        port: the node's own, which sends its answers.
        store: returns the node's store, and opens it at the first call. Called in threads.
        allowed: whether the sender of a message may read content that is in these trees. Called in threads.
        blame: called with the inbox of a node that sent false data, and what it did.
        used: whether the store has ever had anything. As long as it has not, this node answers nobody.
    """

    def __init__(
        self,
        bus: Bus,
        port: Port,
        store: Callable[[], BlockStore],
        *,
        allowed: Callable[[Inbound, Sequence[Tree]], bool],
        blame: Callable[[str, str], None],
        used: Callable[[], bool] = lambda: True,
    ) -> None:
        self.store = store
        self.blame = blame
        self._bus = bus
        self._used = used
        self._holder = Uploader(port, store, allowed)
        self._teller = ProviderResponder(port, store, allowed)
        self._fetches: dict[Fetch, None] = {}
        self._tokens: dict[str, tuple[Fetch, str]] = {}
        self._questions: Subscription | None = None
        self._pieces: Subscription | None = None

    def open(self) -> None:
        """Begins to answer others. Call it once the bus is open."""
        self._questions = self._bus.listen(self._bus.subjects.all(QUERY), self.asked, QUERY)
        self._bus.hear(HELD, self._held)
        self._bus.hear(REQUEST, self._holder.requested)

    def close(self) -> None:
        """Answers no more. Open downloads go on until they are closed."""
        if self._questions is not None:
            self._questions.unsubscribe()
            self._questions = None
        self._teller.close()
        self._holder.close()

    async def end(self) -> None:
        """Answers no more, and ends all downloads."""
        self.close()
        for fetch in list(self._fetches):
            await fetch.close()

    def fetch(self, root: Cid, *, port: Port, progress: Progress | None = None, lazy: bool = False) -> Fetch:
        """Begins to fetch some content into the store, as a tree that is not pinned.

        Args:
            port: in whose name.
            progress: called with the bytes that are there, and with all; 0 if that is unknown.
            lazy: fetch only the blocks that `Fetch.block` and `Fetch.prefetch` ask for.
        """
        if self._pieces is None:
            self._pieces = self._bus.transport.subscribe(f"{self._bus.inbox}.*", self._piece)
        fetch = Fetch(self, root, port, progress, lazy=lazy)
        self._fetches[fetch] = None
        return fetch

    # -- for its downloads -----------------------------------------------------------------------------------------

    @property
    def room(self) -> int:
        """Bytes that may be on their way to one download: all share what may be on its way to the node."""
        return MOST // max(1, len(self._fetches))

    def issue(self, token: str, fetch: Fetch, holder: str) -> None:
        """Pieces with that token come from that holder."""
        self._tokens[token] = fetch, holder

    def left(self, fetch: Fetch, tokens: list[str]) -> None:
        """A download has ended."""
        self._fetches.pop(fetch, None)
        for token in tokens:
            self._tokens.pop(token, None)
        if not self._fetches and self._pieces is not None:
            self._pieces.unsubscribe()
            self._pieces = None

    # -- messages --------------------------------------------------------------------------------------------------

    def asked(self, inbound: Inbound) -> None:
        """Somebody asks who has some content."""
        if self._used():
            self._teller.asked(inbound)

    def _held(self, inbound: Inbound) -> None:
        inbox = inbound.inbox
        if not self._bus.subjects.is_inbox(inbox):
            return
        for payload in inbound.frame.payloads:
            told = read_held(payload)
            for fetch in [fetch for fetch in self._fetches if fetch.root == told.root]:
                fetch.found(inbox, told)

    def _piece(self, subject: str, data: bytes, reply: str, headers: Headers | None) -> None:
        named = read_subject(subject)
        if named is not None and (entry := self._tokens.get(named[0])) is not None:
            fetch, holder = entry
            fetch.take(holder, named[1], named[2], data)
