"""The `Membership` agent, which drives the SWIM state machine on one node, and its view of the peers."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from typing import ClassVar, Protocol, runtime_checkable

from .._concurrency._tasks import wait_for_event
from .._lowlevel import is_from_node, site_of
from ..agents._agent import Agent
from ..agents._decorators import every, on, on_start, on_stop, rpc
from ..agents._handler_context import Context
from ..agents._supervision import Supervision
from ..errors import NotConnected, PayloadTooLarge
from ..faults import (
    FAILED,
    PEER_EVENT_KIND_FAILED,
    PEER_EVENT_KIND_JOINED,
    PEER_EVENT_KIND_LEFT,
    PEER_EVENT_KIND_REJOINED,
    PEER_EVENT_KIND_SUSPECTED,
    Fault,
    PeerEvent,
    PeerEventKind,
)
from ..peers import Peer, PeerId, PeerView
from ._codec import Gossip, Join, MembersReply, MembersRequest, decode, decode_join, encode, encode_join, encode_members
from ._config import MembershipConfig, lan
from ._machine import Swim
from ._member_states import MemberStates
from ._member_table import MAX_BURIED, MemberRecord
from ._model import AgentEntry, Broadcast, ChangeKind, Describe, Effect, Leave, Link, Notify, Packet, Send

PATIENCE_S = 0.1
"""The longest wait in one tick, which also bounds the time that the agent needs to stop."""
LOOK_S = 0.5
"""Seconds between two checks of which agents this node hosts."""
FRAME_BYTES = 1_024
"""Bytes of the broker's largest message that are kept free for the frame."""

_KINDS: dict[ChangeKind, PeerEventKind] = {
    ChangeKind.JOINED: PEER_EVENT_KIND_JOINED,
    ChangeKind.SUSPECTED: PEER_EVENT_KIND_SUSPECTED,
    ChangeKind.FAILED: PEER_EVENT_KIND_FAILED,
    ChangeKind.LEFT: PEER_EVENT_KIND_LEFT,
    ChangeKind.REJOINED: PEER_EVENT_KIND_REJOINED,
}


class Membership(Agent):
    """Detects which nodes and agents are alive, and reports them through `ctx.peers` and events.

    It publishes a `PeerEvent` for each change, and a `Fault` for each failure (see docs/guides/membership.md). A failed
    node that returns without a restart causes a second `Fault`, with ``recovered`` set. A fault's ``witnesses`` are the
    nodes whose pings went unanswered. Added and removed agents are known everywhere within about a second.

    The agent keeps its state if a handler raises. If a newer node takes this node's name, the agent publishes a `Fault`
    about its own node, and stops sending.

    Two colluding nodes can have a healthy node declared failed until it refutes the report (see
    `MembershipConfig.voices`). This does not take its leases, invalidate its work or quarantine its agents. Detection
    takes a few seconds longer if half of all nodes crash at once.

    Args:
        config: Should be equal on all nodes. The default is `lan()`.
    """

    __agentbus_service__ = True
    version = "1.0.0"
    supervision: ClassVar[Supervision] = Supervision(on_failure="resume")

    def __init__(self, config: MembershipConfig | None = None) -> None:
        self.config = config or lan()
        self._swim: Swim | None = None
        self._view: MembershipView | None = None
        self._ctx: Context | None = None
        self._sooner = asyncio.Event()
        self._failed: dict[str, int] = {}  # The epoch in which each node failed, until the node returns.
        self._look_at = 0.0
        self._described: Sequence[Peer] | None = None
        self._entries: tuple[AgentEntry, ...] = ()
        self._omission_logged = False

    def peer_view(self, local: PeerView) -> PeerView:
        """Return a view of all live nodes' agents. The hosting node passes its own agents as `local`."""
        self._view = MembershipView(local)
        return self._view

    @property
    def machine(self) -> Swim:
        """The protocol's state machine. Raises `NotConnected` before the agent has started."""
        if self._swim is None:
            raise NotConnected("membership has not started. Start its node first")
        return self._swim

    # -- lifecycle -------------------------------------------------------------------------------------------------

    @on_start
    async def wake(self, ctx: Context) -> None:
        """Create the state machine. Nothing is sent before the first tick, when the agent can receive replies."""
        self._ctx = ctx
        room = ctx.transport.max_payload - FRAME_BYTES
        packet_bytes = min(self.config.packet_bytes, room)
        config = replace(
            self.config,
            table_bytes=min(self.config.table_bytes, room),
            packet_bytes=packet_bytes,
            agents_bytes=min(self.config.agents_bytes, packet_bytes - 512),
        )
        self._swim = Swim(ctx.node, ctx.epoch, config, ctx.rng, ctx.now(), site=site_of(ctx.transport))
        if self._view is not None:
            self._view.show(self._swim.beliefs)

    @every(0.001, immediately=True)
    async def act(self, ctx: Context) -> None:
        """Wait until the next timer is due, and run it."""
        swim = self.machine
        if not swim.started:
            self._describe(ctx.now())
            await self._carry_out(swim.start(ctx.now()), ctx)
        await self._watch_link(ctx)
        due = swim.next_deadline()
        wait_s = PATIENCE_S if due is None else min(PATIENCE_S, due - ctx.now())
        if wait_s > 0.0:
            self._sooner.clear()
            await wait_for_event(self._sooner, wait_s)
        now = ctx.now()
        if now >= self._look_at:
            self._describe(now)
        due = swim.next_deadline()
        if due is not None and due <= now:
            await self._carry_out(swim.tick(now), ctx)

    @on_stop
    async def leave(self, ctx: Context) -> None:
        """Notify other nodes that this node is leaving."""
        if self._swim is not None:
            await self._carry_out(self._swim.handle(Leave(), ctx.now()), ctx)

    # -- receiving -------------------------------------------------------------------------------------------------

    @on(Gossip, topic="{node}", mailbox=8_192, overflow="drop_oldest")
    async def hear(self, message: Gossip, ctx: Context) -> None:
        """Handle a packet for this node."""
        await self._hear(decode(message), ctx)

    @on(Join, topic="join", mailbox=8_192, overflow="drop_oldest")
    async def hear_join(self, message: Join, ctx: Context) -> None:
        """Handle the join of another node."""
        await self._hear(decode_join(message), ctx)

    async def _hear(self, packet: Packet | None, ctx: Context) -> None:
        if packet is None:
            ctx.log.debug("ignored an invalid packet", topic=ctx.topic)
            return
        if not is_from_node(ctx, packet.source, packet.epoch):
            ctx.log.debug(
                "ignored a packet that names another node as its source", source=packet.source, sender=ctx.sender
            )
            return
        swim = self.machine
        before = swim.next_deadline()
        effects = swim.handle(packet, ctx.now())
        due = swim.next_deadline()
        if due is not None and (before is None or due < before):
            self._sooner.set()
        if effects:
            await self._carry_out(effects, ctx)

    @rpc(MembersRequest, MembersReply, unsigned="allow")  # `agentbus members` sends plain protobuf.
    async def tell_members(self, request: MembersRequest, ctx: Context) -> MembersReply:
        """Answers with this node's table of members."""
        beliefs = self.machine.beliefs
        words = [
            beliefs.own,
            *(replace(member.word, agents=member.agents, site=member.site) for member in beliefs.members),
        ]
        return encode_members(ctx.node, beliefs.awareness.score, beliefs.freeze.frozen(ctx.now()), words)

    # -- effects ---------------------------------------------------------------------------------------------------

    async def _carry_out(self, effects: list[Effect], ctx: Context) -> None:
        speak = self._ctx or ctx  # Gossip never ends, so replies must not increase the hop count.
        for effect in effects:
            try:
                if isinstance(effect, Send):
                    await speak.publish(encode(effect.packet), topic=effect.to, timeout_s=self.config.timeout_s)
                elif isinstance(effect, Broadcast):
                    await speak.publish(encode_join(effect.packet), topic="join", timeout_s=self.config.timeout_s)
                else:
                    await self._tell(effect, speak)
            except NotConnected:
                await self._watch_link(ctx)
            except PayloadTooLarge as error:  # Another node's announcement is too large to forward.
                ctx.log.warning("membership packet not sent", why=str(error))

    async def _watch_link(self, ctx: Context) -> None:
        connected, swim = ctx.transport.connected, self.machine
        if connected == swim.beliefs.freeze.down:
            effects = swim.handle(Link(connected), ctx.now())
            if connected:
                await self._carry_out(effects, ctx)

    async def _tell(self, change: Notify, ctx: Context) -> None:
        if self._view is not None:
            self._view.changed()
        word = change.word
        kind = _KINDS.get(change.kind)
        if kind is not None:
            ctx.log.info(f"peer {change.kind.value}", peer=word.node, epoch=word.epoch, why=change.reason)
            event = PeerEvent(
                kind=kind,
                node=word.node,
                epoch=word.epoch,
                incarnation=word.incarnation,
                agents=[agent.name for agent in change.agents],
                reason=change.reason,
                site=change.site,
            )
            await ctx.publish(event, topic=ctx.node)
        if change.kind is ChangeKind.SUPERSEDED:
            ctx.log.warning(
                "a newer node has taken this node's name, so the other nodes ignore this node",
                remedy="stop one of the two nodes, and restart this node if it should remain",
            )
        fault = self._fault_of(change)
        if fault is not None:
            await ctx.publish(fault, topic=ctx.node)

    def _fault_of(self, change: Notify) -> Fault | None:
        word = change.word
        fault = Fault(kind=FAILED, node=word.node, epoch=word.epoch, reason=change.reason, witnesses=word.by)
        if change.kind is ChangeKind.FAILED:
            self._failed[word.node] = word.epoch
            if len(self._failed) > MAX_BURIED:
                del self._failed[next(iter(self._failed))]
            return fault
        if change.kind is ChangeKind.SUPERSEDED:
            return fault
        if change.kind is ChangeKind.REJOINED and self._failed.pop(word.node, None) == word.epoch:
            fault.recovered = True
            return fault
        return None

    def _describe(self, now: float) -> None:
        self._look_at = now + LOOK_S
        if self._view is None:
            return
        alive = self._view.local.alive()
        if alive is not self._described or not isinstance(alive, tuple):  # The same tuple means that nothing changed.
            self._described = alive
            self._entries = _entries_of(self._view.local, self.machine.config.agents_bytes)
            self._warn_of_omissions(alive)
        self.machine.handle(Describe(self._entries), now)

    def _warn_of_omissions(self, alive: Sequence[Peer]) -> None:
        if self._omission_logged or self._ctx is None or len(self._entries) == len(alive):
            return
        self._omission_logged = True
        omitted = {peer.id.name for peer in alive} - {entry.name for entry in self._entries}
        self._ctx.log.warning(
            "this node has too many agents to announce, so some are missing from ctx.peers on other nodes",
            example=min(omitted),
            remedy="divide the agents among more nodes, or raise agents_bytes and packet_bytes of MembershipConfig",
        )


class MembershipView:
    """A `PeerView` of this node's current agents and the last announced agents of all other live nodes.

    Args:
        local: the view of this node's agents.
    """

    def __init__(self, local: PeerView) -> None:
        self.local = local
        self._beliefs: MemberStates | None = None
        self._others: list[Peer] | None = None
        self._announced: list[tuple[str, int, tuple[AgentEntry, ...], str]] = []
        self._stale = False
        self._best: dict[str, Peer] = {}
        self._own: Sequence[Peer] = ()
        self._alive: tuple[Peer, ...] | None = None

    def show(self, beliefs: MemberStates) -> None:
        """Set the member states that the view shows."""
        self._beliefs, self._alive = beliefs, None
        self.changed()

    def changed(self) -> None:
        """Record that the member states have changed."""
        self._stale = True

    def _refresh(self) -> None:
        """Invalidate the cache if the live agents have changed.

        A suspicion changes no agent. Suspicions are frequent on overloaded machines, where a new tuple would make every
        user of this view scan all agents again.
        """
        self._stale = False
        members = () if self._beliefs is None else self._beliefs.members
        announced = [(one.name, one.word.epoch, one.agents, one.site) for one in members if not one.dead]
        if announced != self._announced:
            self._announced, self._others, self._alive = announced, None, None

    def alive(self) -> Sequence[Peer]:
        """Return the agents of all live nodes, sorted by name and epoch. The same tuple is returned until
        they change.
        """
        if self._stale:
            self._refresh()
        own = self.local.alive()
        if self._alive is None or own is not self._own or not isinstance(own, tuple):
            self._own, self._alive = own, tuple(sorted([*map(self._at_own_site, own), *self._remote()], key=_place))
        return self._alive

    def get(self, name: str) -> Peer | None:
        """The agent of that name with the highest epoch."""
        if self._stale:
            self._refresh()
        self._remote()
        own, other = self.local.get(name), self._best.get(name)
        if own is None or (other is not None and other.id.epoch > own.id.epoch):
            return other
        return self._at_own_site(own)

    def nodes(self) -> Sequence[str]:
        """The names of the other nodes believed alive."""
        return [] if self._beliefs is None else sorted(self._beliefs.members.living)

    def _at_own_site(self, peer: Peer) -> Peer:
        site = self._beliefs.own.site if self._beliefs is not None else ""
        return replace(peer, site=site) if site else peer

    def _remote(self) -> list[Peer]:
        if self._others is None:
            members = [] if self._beliefs is None else list(self._beliefs.members)
            self._others = [peer for member in members if not member.dead for peer in _peers(member)]
            self._best = {peer.id.name: peer for peer in sorted(self._others, key=_place)}
        return self._others


@runtime_checkable
class AnnouncementPriorities(Protocol):
    """A view of a node's own agents that also knows which of them the other nodes need most."""

    def must_be_announced(self, name: str) -> bool:
        """Return whether the agent works only if the other nodes have it among their peers."""
        ...


def _entries_of(local: PeerView, room: int) -> tuple[AgentEntry, ...]:
    """Return the entries that fit into `room` bytes, sorted by name. Healing and gossip get their space first."""
    peers = list(local.alive())
    if isinstance(local, AnnouncementPriorities):
        peers.sort(key=lambda peer: not local.must_be_announced(peer.id.name))
    entries: list[AgentEntry] = []
    for peer in peers:
        entry = AgentEntry(name=peer.id.name, answers=peer.answers, tags=peer.tags)
        if entry.size <= room:
            room -= entry.size
            entries.append(entry)
    return tuple(sorted(entries, key=lambda entry: entry.name))


def _place(peer: Peer) -> tuple[str, int]:
    """Return the sort key of a peer. Tuples compare faster than ids."""
    return peer.id.name, peer.id.epoch


def _peers(member: MemberRecord) -> list[Peer]:
    return [
        Peer(
            id=PeerId(agent.name, member.word.epoch),
            node=member.name,
            answers=agent.answers,
            tags=agent.tags,
            site=member.site,
        )
        for agent in member.agents
    ]
