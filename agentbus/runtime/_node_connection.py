"""A node's connection to its realm, and the messaging components that depend on it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from .._support._subjects import Subjects
from ..errors import AgentBusError
from ..limits import Limits
from ..messaging._bus import Bus
from ..messaging._durable._durable_stream_monitor import StreamMonitor
from ..messaging._durable._durable_streams import DurableStreams
from ..messaging._durable._realm_event_history import HistoryWriter
from ..messaging._durable._site_monitor import SiteMonitor
from ..messaging._encoding._serialization import AgentFailed, full_name
from ..messaging._ports._room_gate import ContentGate, RoomGate
from ..messaging._ports._sending_port import Port
from ..messaging._sites._site_placement import cut_off_hint
from ..transports._interface import FrameGuard, StreamLimits, Transport
from ._behaviors._contextvar_isolation import CleanContexts
from ._behaviors._shared_subscriptions import SharedSubscriptions
from ._content_listener import LazyContentService, LazyPayloadStore
from ._failure_reports import FailureReporter
from ._node_identity_interface import NodeIdentity

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger


class NodeConnection:
    """Creates and closes the bus, the port, the durable streams and the content service of one node.

    Args:
        transport: the connection to the broker.
        subjects: the realm's subjects.
        node, epoch: identify the node and its run.
        identity: the node's identity, if it has one.
        guard, clock, max_hops, content: as for `Node`.
        durable: the limits of the realm's streams.
        limits: the limits for each sender.

    Attributes:
        reporting, bus, port, streams, stream_watch, routes: available after `begin`.
        content_door: available after `open`.
    """

    reporting: FailureReporter
    bus: Bus
    port: Port
    streams: DurableStreams
    stream_watch: StreamMonitor
    routes: SharedSubscriptions
    content_door: LazyContentService

    def __init__(
        self,
        transport: Transport,
        subjects: Subjects,
        *,
        node: str,
        epoch: int,
        identity: NodeIdentity | None,
        guard: FrameGuard | None,
        clock: Callable[[], float],
        max_hops: int,
        content: str | Path | None,
        durable: StreamLimits | None,
        limits: Limits | None,
    ) -> None:
        self.transport = transport
        self.guard = guard or (identity.guard if identity is not None else None)
        self._subjects = subjects
        self._node = node
        self._epoch = epoch
        self._identity = identity
        self._clock = clock
        self._max_hops = max_hops
        self._content_folder = Path(content).absolute() if content is not None else None
        self._sites: SiteMonitor | None = None
        self._has_published = False
        self._stream_limits = durable or StreamLimits()
        self._sender_limits = limits or (Limits() if self.guard is not None else None)

    def begin(self, log: FilteringBoundLogger) -> None:
        """Creates the messaging components. Call it in the event loop, after the transport has connected."""
        self.reporting = FailureReporter(self._node, log, self._publish_failure)
        self.bus = bus = Bus(
            self.transport,
            self._subjects,
            node=self._node,
            epoch=self._epoch,
            clock_us=lambda: int(self._clock() * 1e6),
            on_malformed=self.reporting.malformed,
            guard=self.guard,
            max_hops=self._max_hops,
            limits=self._sender_limits,
        )
        self.reporting.history = bus.shared(HistoryWriter)
        self.reporting.history.replicas = self._stream_limits.replicas
        bus.calls.missing_agent_hint = partial(_missing_agent_hint, self.transport)
        bus.on_unheard = self.reporting.unheard
        bus.pending.on_late = self.reporting.stood_still
        if self._identity is not None:
            bus.trust_broker_only()
        self.streams = DurableStreams(self.transport, self._subjects, self._stream_limits)
        bus.shared(CleanContexts)
        self.stream_watch = StreamMonitor(bus, self.streams, log, trusted=self._identity is None)
        bus.shared(RoomGate).begin(lambda: self.streams.written, self.stream_watch)
        bus.shared(ContentGate).begin(lambda: self.streams.content_written, self.stream_watch)
        self._sites = SiteMonitor(bus, self.streams, log)
        self.streams.when_ready = self._streams_ready
        self.port = Port(bus, bus.node, self._before_publishing)
        self.routes = SharedSubscriptions(bus, self.reporting.coalesced)

    def check_setup(self) -> None:
        """Checks soon that no leaf node has a second log. This does nothing until the node uses the log."""
        if self._sites is not None:
            self._sites.probe_soon()

    def _streams_ready(self) -> None:
        self.stream_watch.begin()
        self.check_setup()

    async def _before_publishing(self) -> None:
        if not self._has_published:
            self._has_published = True
            self.check_setup()
        await self.streams.ensure()

    def open(self, key_holders: Callable[[], Sequence[object]]) -> None:
        """Subscribes to replies and enables large messages. Raises `ConfigurationError` if the guard belongs to another
        node.

        Args:
            key_holders: returns the objects that may hold keys for encrypted content.
        """
        bus, identity = self.bus, self._identity
        bus.open()
        answers = identity is None or identity.hears_all
        self.content_door = LazyContentService(bus, self.port, self._content_folder, key_holders, answers=answers)
        self.port.enable_large_messages(LazyPayloadStore(self.port, self.content_door, self.streams))
        bus.on_lost = self.reporting.lost

    async def close(self, *, crash: bool = False) -> None:
        """Closes all components that were created, and then the transport. With `crash`, nothing is flushed."""
        if self._sites is not None:
            self._sites.end()
        if hasattr(self, "content_door"):
            await self.content_door.close()
        if hasattr(self, "bus"):
            self.stream_watch.end()
            self.bus.shared(RoomGate).end()
            self.bus.shared(ContentGate).end()
            if not crash:
                await self.bus.end_shared()
            await self.bus.shared(HistoryWriter).close(crash=crash)
            self.bus.close(crash=crash)
            self.reporting.flush()
        if crash:
            await self.transport.close(timeout_s=0.0)
        else:
            await self.transport.close()

    def _publish_failure(self, event: AgentFailed) -> None:
        with suppress(AgentBusError):
            self.port.put_alone(self._subjects.event(full_name(event), event.agent), event, 0, "")


def _missing_agent_hint(transport: Transport) -> str:
    if transport.url == "memory://simulation":  # Simulated nodes share one event loop, and no command can reach them.
        return ""
    if transport.url.startswith("memory://"):
        return (
            f" {transport.url} reaches only nodes in the same event loop, and FastAPI's TestClient has its own loop. "
            "Start the agent in the caller's loop, as the testing guide shows."
        )
    return f" `agentbus ps` lists the running agents.{cut_off_hint(transport)}"
