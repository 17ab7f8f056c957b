"""The `Aggregator` agent, which drives the aggregation state machine on one node."""

from __future__ import annotations

import asyncio
from typing import ClassVar

from .._lowlevel import is_from_node, is_from_own_node
from ..agents._agent import Agent
from ..agents._decorators import every, on, on_start, rpc
from ..agents._handler_context import Context
from ..agents._supervision import Supervision
from ..errors import NotConnected, PayloadTooLarge
from ..faults import PEER_EVENT_KIND_LEFT, PeerEvent
from ._admission import STABLE_EPOCHS, Admission
from ._codec import Aggregate, EstimateReply, EstimateRequest, decode, encode, encode_estimate
from ._config import AggregationConfig, lan
from ._machine import Aggregation
from ._model import Contribute, Effect, Estimate, Left, Lost, Peers, Withdraw
from ._quantile_sketch import Summary

PATIENCE_S = 0.1
"""The longest wait in one tick, which also bounds the time that the agent needs to stop."""
STALE_EPOCHS = STABLE_EPOCHS + 2
"""The estimates are stale if no epoch has settled for this many epochs. A new node may first wait for its admission."""


class Aggregator(Agent):
    """Computes the count, mean, variance, extrema and quantiles of values across all nodes.

    Give it the same name on every node, and host `Membership` there too. It keeps its contributions if a handler
    raises. See docs/guides/gossip.md#aggregates.

    Nodes without contributions can call `estimate` too, and other nodes can send an `EstimateRequest`. Values with
    different bins are aggregated separately, and received NaN or infinite values are ignored. Use fault detection and
    self-healing against false values.

    Use wide bins and few names, because all nodes' contributions must fit into one broker message. A larger packet is
    logged and not sent. Each non-empty bin adds about 10 bytes, or 20 with the running total that makes up for lost
    packets.

    Failures affect the estimates as follows. The times in seconds apply to `lan()`, and scale with `period_s`.

    * A crash delays the next estimate until membership has detected the crash. If the nodes have not agreed for about
      40 s, each node logs the warning ``the estimates are not updated``.
    * A node in a crash loop is left out, and a warning names it. A crash loop is detected when nodes have twice ended
      within about 25 s of starting. While it lasts, every new node must stay up that long before its values count.
    * If half of the nodes fail at once, the others keep their estimates for five minutes, and a sole survivor waits for
      another node. In a longer partition, each group of nodes publishes its own estimate.
    * A node that has never had a peer aggregates only its own values.

    Args:
        config: Should be equal on all nodes. The default is `lan()`.
    """

    __agentbus_gossips__ = True
    __agentbus_singleton__ = "a node contributes its values once"
    version = "1.0.0"
    supervision: ClassVar[Supervision] = Supervision(on_failure="resume")

    def __init__(self, config: AggregationConfig | None = None) -> None:
        self.config = config or lan()
        self._machine: Aggregation | None = None
        self._early: dict[str, Contribute] = {}
        self._ctx: Context | None = None
        self._lives: dict[str, int] = {}
        self._admission = Admission(self.config)
        self._crash_loop = False  # Whether the current crash loop has been logged.
        self._settled_at = 0.0  # The time of the last round of a settled epoch, or of this agent's start.
        self._obstacle = ""  # The logged reason why the estimates are not updated.

    # -- what this node's other agents call ------------------------------------------------------------------------

    def contribute(self, name: str, value: float | Summary) -> None:
        """Set this node's contribution to the series `name`, starting with the next epoch.

        Args:
            name: Any non-empty string without ``|``.
            value: A number or a `Summary`, which you must contribute again after adding values.

        Raises:
            ConfigurationError: The node's contributions would exceed `max_keys`.
            ValueError: The name contains ``|``, or the number is not finite or is far above 1e150.
        """
        if "|" in name or not name:
            raise ValueError(f"aggregation: the name {name!r} is not valid. Use a non-empty string without '|'")
        part = Contribute(name, value if isinstance(value, Summary) else Summary([value]))
        if not part.summary.squares < 1e304:
            raise ValueError(f"aggregation: a value of {name!r} is too large. Use magnitudes below 1e150")
        if self._machine is None:
            self._early[name] = part
        else:
            self._machine.handle(part, 0.0)

    def withdraw(self, name: str) -> None:
        """Remove this node's contribution from the series `name`, starting with the next epoch."""
        self._early.pop(name, None)
        if self._machine is not None:
            self._machine.handle(Withdraw(name), 0.0)

    def estimate(self, name: str) -> Estimate | None:
        """Return the fleet's `Estimate` for the series `name` from the last settled epoch, or None until then."""
        return None if self._machine is None or self._ctx is None else self._machine.estimate(name, self._ctx.now())

    def quantile(self, name: str, q: float) -> float | None:
        """Return the `q` quantile of the series `name`, or None while there is no estimate.

        ``Detection(thresholds=aggregator)`` calls this method. Contribute the scores as a `Summary` with bins.

        Raises:
            ConfigurationError: The series has no bins, or `q` is not from 0 to 1.
        """
        estimate = self.estimate(name)
        return None if estimate is None else estimate.quantile(q)

    # -- behaviors -------------------------------------------------------------------------------------------------

    @on_start
    async def wake(self, ctx: Context) -> None:
        """Create the state machine."""
        self._ctx = ctx
        self._machine = Aggregation(ctx.node, ctx.epoch, self.config, ctx.rng, ctx.now())
        self._settled_at = ctx.now()
        for part in self._early.values():
            self._machine.handle(part, ctx.now())
        self._early.clear()

    @every(0.001, immediately=True)
    async def act(self, ctx: Context) -> None:
        """Wait until the next round is due, and run it."""
        machine = self._machine
        if machine is None:
            return
        await asyncio.sleep(min(PATIENCE_S, max(0.0, machine.next_deadline() - ctx.now())))
        if machine.next_deadline() <= ctx.now():
            self._look_around(machine, ctx)
            await self._send(machine.tick(ctx.now()), ctx)
            self._report_staleness(machine, ctx)

    @on(PeerEvent, topic="{node}")
    async def note_departure(self, event: PeerEvent, ctx: Context) -> None:
        """Stop waiting for a node that has stopped gracefully."""
        if event.kind == PEER_EVENT_KIND_LEFT and self._machine is not None and is_from_own_node(ctx):
            self._look_around(self._machine, ctx)
            self._machine.handle(Left(event.node), ctx.now())

    @on(Aggregate, topic="{node}", mailbox=1_024, overflow="drop_oldest")
    async def hear(self, message: Aggregate, ctx: Context) -> None:
        """Handle a packet for this node."""
        packet = decode(message)
        if packet is None or self._machine is None:
            ctx.log.debug("ignored an invalid packet", topic=ctx.topic)
            return
        if not is_from_node(ctx, packet.source, packet.life):
            ctx.log.debug("ignored a packet that names another node as its source", source=packet.source)
            return
        self._admission.note_packet(packet.source, packet.life, ctx.now())
        await self._send(self._machine.handle(packet, ctx.now()), ctx)

    @rpc(EstimateRequest, EstimateReply)
    async def tell_estimate(self, request: EstimateRequest, ctx: Context) -> EstimateReply:
        """Answers a request for an estimate."""
        return encode_estimate(ctx.node, request.name, self.estimate(request.name))

    # -- internals -------------------------------------------------------------------------------------------------

    def _look_around(self, machine: Aggregation, ctx: Context) -> None:
        lives: dict[str, int] = {}
        for peer in ctx.peers.alive():  # The latest lifetime of each node counts.
            if peer.id.name == ctx.me and peer.node != ctx.node:
                lives[peer.node] = max(peer.id.epoch, lives.get(peer.node, 0))
        admitted = self._admission.admit(lives, ctx.now())
        if admitted != self._lives:
            for name in self._lives.keys() - {peer.node for peer in ctx.peers.alive()}:
                machine.handle(Lost(name), ctx.now())
            self._lives = admitted
            machine.handle(Peers(admitted), ctx.now())
        if waiting := lives.keys() - admitted.keys():
            crashed = sorted(set(self._admission.short_lived))
            for name in waiting.union(crashed):  # The absence of these nodes is no sign of a partition.
                machine.handle(Left(name), ctx.now())
            if not self._crash_loop:
                ctx.log.warning("nodes keep restarting, so new nodes join the estimates after a delay", nodes=crashed)
            self._crash_loop = True
        elif not self._admission.short_lived:
            self._crash_loop = False

    def _report_staleness(self, machine: Aggregation, ctx: Context) -> None:
        """Log once when the estimates stop being updated, and once when they are updated again."""
        obstacle = machine.obstacle
        if machine.settled and not obstacle:
            if self._obstacle:
                ctx.log.info("the estimates are updated again")
            self._settled_at = ctx.now()
            self._obstacle = ""
        limit_s = STALE_EPOCHS * self.config.epoch_rounds(len(self._lives) + 1) * self.config.period_s
        if not (obstacle or self._obstacle) and ctx.now() - self._settled_at > limit_s:
            obstacle = (
                f"they are stale, because the nodes have not agreed for {limit_s:.0f} s. "
                "Check for nodes that restart, and for a slow or broken network"
            )
        if obstacle and obstacle != self._obstacle:
            ctx.log.warning("the estimates are not updated", why=obstacle)
            self._obstacle = obstacle

    async def _send(self, effects: list[Effect], ctx: Context) -> None:
        speak = self._ctx or ctx  # Gossip never ends, so replies must not increase the hop count.
        for effect in effects:
            try:
                await speak.publish(encode(effect.packet), topic=effect.to, timeout_s=self.config.period_s)
            except NotConnected:
                return  # The next packet replaces the unsent one.
            except PayloadTooLarge as error:
                ctx.log.warning(
                    "the aggregates do not fit into a message. Use fewer series or wider bins", error=str(error)
                )
