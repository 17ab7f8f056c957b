"""The `Blackboard` agent, which runs on each node of a team under the team's name."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import ClassVar, cast

from .._lowlevel import StopListeners, current_instance, full_name, is_from_node, node_local
from .._lowlevel.telemetry import ProblemReporter
from ..agents._agent import Agent
from ..agents._decorators import every, on, on_start, on_stop, rpc
from ..agents._handler_context import Context
from ..agents._supervision import Supervision
from ..errors import AgentBusError, DeadlineExceeded, NotConnected, PayloadTooLarge
from ._capacity import CapacityMonitor
from ._codec import BoardGossip, BoardStatusRequest, StatusReply, decode, encode, encode_status
from ._config import BlackboardConfig, lan
from ._crdt import Board
from ._machine import Gossip
from ._model import Add, Ahead, Changed, Effect, Outdone, Peers, Put, Send, Status
from ._policy_board_access import Seat, Watch
from ._shared_tallies import SharedTallies
from ._writer_ids import IdReusingGossip

PATIENCE_S = 0.1
"""The longest wait in a tick, in seconds. A stop waits for the running tick."""
HANDOVER_S = 2.0
"""The most seconds that a stopping board spends on its last changes and its writer ids."""
SUCCESSOR_S = 0.9
"""The seconds that a peer has to answer a stopping board."""
SUCCESSOR_ATTEMPTS = 3
FRAME_BYTES = 4_096
"""The bytes of the broker's largest message that are reserved for the frame."""
MAX_WARNED = 1_024
"""The maximum number of nodes for which a clock warning is logged."""
NOT_STARTED = "the blackboard has not started: host it on the node, before the agents that use it"


class Blackboard(Agent):
    """Shares notes and counters among the agents of a team, with a replica on each node. The last write to a note wins.

    The agent's name is the team's name, and its node must host `Membership`. See docs/guides/gossip.md#blackboard.

    A new board is empty for about `BlackboardConfig.period_s`. A write is stamped later than any note that the node has
    read, even with a slow clock. A node warns when its note is overwritten by a node whose clock is over 1 s ahead.

    A board stops after the node's other agents, and then sends its last changes and its writer id to a peer. A new
    board reuses such an id and its tallies. While the new board searches for an id, it does not send its additions to
    other nodes. The search starts with the first addition, and takes one or two round trips. A peer that does not
    answer delays the additions by one gossip round, or by three rounds if no peer answers or an offered id does not
    arrive. An unsuccessful search lasts at least until the board is a second old.

    A `BoardStatusRequest` to the team's name returns the `Status`, without notes. Gossip messages use the subject
    ``{realm}.ev.agentbus-wire-v1-BoardGossip.{team}.{node}``, so the broker's permissions can restrict a board to its
    team.

    An id is not reused if its node crashes, is cut off while it stops, or stops within a gossip round of its
    first addition. Neither is it reused if the peer stops at the same moment, or if the round-trip time exceeds 0.9 s.
    Once tallies fill half of their room, new boards share one id in the bucket ``checkpoints``. They store and send
    their additions in the next gossip round.

    Args:
        config: Must be equal within a team. The default is `lan()`.
    """

    __agentbus_gossips__ = True
    __agentbus_singleton__ = "a node has one replica of a board"
    __agentbus_stops_late__ = True
    version = "1.0.0"
    supervision: ClassVar[Supervision] = Supervision(on_failure="resume")

    def __init__(self, config: BlackboardConfig | None = None) -> None:
        self.config = config or lan()
        self._machine: IdReusingGossip | None = None
        self._ctx: Context | None = None
        self._watches: dict[Watch, None] = {}  # Ordered by creation.
        self._nodes: list[str] = []
        self._ahead: set[str] = set()  # Nodes whose clock we have logged as ahead.
        self._reported_ahead: set[str] = set()  # Nodes that have reported our clock as ahead.
        self._messages = self._bytes = self._malformed = 0

    # -- for other agents of this node ---------------------------------------------------------------------------------

    def seat(self, agent: Agent | None = None, behavior: str | None = None) -> Seat:
        """Return a `Seat`, even before the board has started.

        Pass an agent and the name of its bidding method to tie the seat to that policy. Raises `AgentNotFound` if there
        is no such method.
        """
        return Seat(self._present, agent, behavior)

    def status(self) -> Status:
        """Return the board's size and gossip statistics. Raises `NotConnected` before the agent has started."""
        machine, ctx = self.machine, self._here()
        deleted = len(machine.board.deleted)
        tallies = machine.board.tally_count
        return Status(
            node=ctx.node,
            team=ctx.me,
            root=machine.board.root,
            notes=len(machine.board) - deleted - tallies - machine.board.range_count - len(machine.board.archived),
            deleted=deleted,
            tallies=tallies,
            bytes=machine.board.weight,
            others=machine.others,
            messages_sent=self._messages,
            bytes_sent=self._bytes,
            refused_ahead=machine.refused_ahead,
            refused_full=machine.refused_full,
            malformed=self._malformed,
        )

    # -- for seats -------------------------------------------------------------------------------------------------

    @property
    def machine(self) -> Gossip:
        """The state machine of the gossip protocol. Raises `NotConnected` before the agent has started."""
        return self._started_machine()

    @property
    def board(self) -> Board:
        """This node's copy of the board. Raises `NotConnected` before the agent has started.

        Agents should use a `Seat` instead.
        """
        return self.machine.board

    def write(self, event: Put | Add) -> None:
        """Apply a local seat's write. Raises the same errors as `Gossip.handle`."""
        ctx = self._here()
        self._tell(self.machine.handle(event, ctx.now(), ctx.clock()))

    def follow(self, prefix: str, check: Callable[[], None]) -> Watch:
        """Return a `Watch` for the notes whose keys start with `prefix`.

        `check` is called before each change is returned, so that a closed seat can raise `NotSharing`.
        """
        watch = Watch(prefix, self.board.note, check, self._unfollow)
        self._watches[watch] = None
        return watch

    def _unfollow(self, watch: Watch) -> None:
        self._watches.pop(watch, None)

    # -- behaviors -------------------------------------------------------------------------------------------------

    @on_start
    async def wake(self, ctx: Context) -> None:
        """Create the state machine, with limits that fit the broker's largest message."""
        self._ctx = ctx
        room = ctx.transport.max_payload - FRAME_BYTES
        config = replace(
            self.config,
            message_bytes=min(self.config.message_bytes, room),
            max_value_bytes=min(self.config.max_value_bytes, room - 1_024),
        )
        self._machine = IdReusingGossip(ctx.node, ctx.epoch, config, ctx.rng, ctx.now())
        self._nodes = []
        self._shared = SharedTallies(self._machine, ctx)
        self._capacity = CapacityMonitor(self._machine, ctx)
        node_local(ctx, ProblemReporter).sources[ctx.me] = self._capacity.problems
        # The stop hook of another agent may wait for the end of a watch.
        node_local(ctx, StopListeners).callbacks[ctx.me] = self._close_watches

    @every(0.001, immediately=True)
    async def act(self, ctx: Context) -> None:
        """Wait until the next gossip round is due, and run it."""
        machine = self.machine
        await asyncio.sleep(min(PATIENCE_S, max(0.0, machine.next_deadline() - ctx.now())))
        if machine.next_deadline() <= ctx.now():
            self._look_around(machine, ctx)
            self._capacity.check()
            await self._shared.move_additions()
            await self._carry_out(machine.tick(ctx.now(), ctx.clock()), ctx)

    @on(BoardGossip, topic="{agent}.{node}", mailbox=1_024, overflow="drop_oldest")
    async def hear(self, message: BoardGossip, ctx: Context) -> None:
        """Process a gossip packet for this node's board."""
        packet = decode(message)
        if packet is None or not is_from_node(ctx, packet.source, packet.life) or ctx.sender != ctx.me:
            self._malformed += 1
            ctx.log.debug(
                "ignored a packet that is invalid or has a wrong sender", source=message.source, sender=ctx.sender
            )
            return
        machine = self.machine
        ahead = machine.refused_ahead
        effects = machine.handle(packet, ctx.now(), ctx.clock())
        if machine.refused_ahead > ahead and packet.source not in self._ahead and len(self._ahead) < MAX_WARNED:
            self._ahead.add(packet.source)
            ctx.log.warning(
                "notes from a clock too far ahead are not accepted: correct the clock of their node, or of this one",
                heard_from=packet.source,
                max_ahead_s=self.config.max_ahead_s,
            )
        for effect in effects:
            if isinstance(effect, Outdone):
                ctx.log.warning(
                    "a note of this node was overwritten by a node whose clock was ahead; write it again",
                    key=effect.key,
                    ahead_s=round(effect.ahead_s, 1),
                )
            elif (
                isinstance(effect, Ahead)
                and effect.node not in self._reported_ahead
                and len(self._reported_ahead) < MAX_WARNED
            ):
                self._reported_ahead.add(effect.node)
                ctx.log.warning(
                    "other nodes reject the notes of this node because its clock is ahead; set the clocks",
                    by=effect.node,
                    ahead_s=round(effect.ahead_s, 1),
                )
        await self._carry_out(effects, ctx)

    @rpc(BoardStatusRequest, StatusReply)
    async def tell_status(self, request: BoardStatusRequest, ctx: Context) -> StatusReply:
        """The number of entries on the board, without their contents."""
        return encode_status(self.status(), self._started_machine().instance)

    @on_stop
    async def leave(self, ctx: Context) -> None:
        """Close all watches, and pass the last changes and the writer ids on."""
        node_local(ctx, ProblemReporter).sources.pop(ctx.me, None)
        # A start that fails before `wake` leaves the machine of the previous run, whose ids have other owners.
        has_started = node_local(ctx, StopListeners).callbacks.pop(ctx.me, None) is not None
        self._close_watches()
        if has_started and len(self.board):
            with suppress(AgentBusError, TimeoutError):  # This is the team's last board, or it is cut off.
                async with asyncio.timeout(HANDOVER_S):
                    await self._hand_over(self._started_machine(), ctx)

    # -- internal ------------------------------------------------------------------------------------------------------

    def _close_watches(self) -> None:
        for watch in list(self._watches):
            watch.close()

    async def _hand_over(self, machine: IdReusingGossip, ctx: Context) -> None:
        self._look_around(machine, ctx)
        await self._shared.move_additions()
        await self._carry_out(machine.flush(), ctx)
        # Membership still lists the boards that are stopping at the same time, but a request does not reach them.
        for _ in range(SUCCESSOR_ATTEMPTS):
            try:
                peer = await ctx.request(BoardStatusRequest(), StatusReply, to=ctx.me, timeout_s=SUCCESSOR_S)
            except DeadlineExceeded:
                continue
            await self._carry_out(machine.hand_over(peer.node, peer.instance, peer.root), ctx)
            return

    def _present(self) -> Blackboard:
        return cast("Blackboard", current_instance(self))

    def _started_machine(self) -> IdReusingGossip:
        if self._machine is None:
            raise NotConnected(NOT_STARTED)
        return self._machine

    def _here(self) -> Context:
        if self._ctx is None:
            raise NotConnected(NOT_STARTED)
        return self._ctx

    def _look_around(self, machine: Gossip, ctx: Context) -> None:
        asked = full_name(BoardStatusRequest)
        nodes = sorted({peer.node for peer in ctx.peers.alive() if peer.id.name == ctx.me and asked in peer.answers})
        if nodes != self._nodes:
            self._nodes = nodes
            machine.handle(Peers(nodes), ctx.now(), ctx.clock())

    async def _carry_out(self, effects: list[Effect], ctx: Context) -> None:
        self._tell(effects)
        speak = self._ctx or ctx  # Gossip never ends, so replies must not increase the hop count.
        for effect in effects:
            if isinstance(effect, Send):
                message = encode(effect.packet)
                try:
                    await speak.publish(message, topic=f"{ctx.me}.{effect.to}", timeout_s=self.config.period_s)
                except NotConnected:
                    return  # the next comparison repairs this
                except PayloadTooLarge as error:
                    ctx.log.error("a packet does not fit a message: lower message_bytes=", error=str(error))
                else:
                    self._messages += 1
                    self._bytes += message.ByteSize()

    def _tell(self, effects: list[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, Changed):
                for watch in list(self._watches):
                    watch.tell(effect.key)
