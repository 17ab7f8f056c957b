"""Find the peers of one gossip run among the live agents, and keep other experiments out.

A late peer takes over the model of the others, so a new experiment must not join peers that are left from an old one. A
run is therefore identified by the plans with which it started. Peers that start together may have different plans, such
as fewer epochs on a slow machine, but a later peer needs one of those plans.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Collection, Mapping
from itertools import compress
from typing import Any

from ..._lowlevel import full_name
from ...agents._handler_context import Context
from ...errors import AgentBusError, ConfigurationError, NoResponders, TooFewReplies
from .._data_schema import DataSchema, complete_schema, schema_difference
from .._model import DUPLICATE_NAME
from .._weight_layout import ModelLayout, order
from ._codec import GossipIdentity, LearnerState, LearnerStateQuery, short_hash
from ._shared_and_frozen_weights import GossipModel


class ExperimentIdentity:
    """The identity of one peer's run.

    Args:
        plan: the peer's own plan. Only hashes of its values leave the peer.
        model: the peer's model.
        schema: the columns and classes of the peer's data.

    Attributes:
        plan: the hash of the peer's own plan.
        plans: the hashes of all plans that belong to the run.
        schema: the given schema, updated by each result of `fit` and by `PeerDiscovery.adopt_schema`.
        settled: whether the peer has the frozen arrays of the run.
    """

    def __init__(self, plan: Mapping[str, Any], model: GossipModel, schema: DataSchema) -> None:
        self._values = {name: short_hash(_canonical(value)) for name, value in plan.items()}
        self._model = model
        self.schema = dict(schema)
        self.plan = short_hash(repr(sorted(self._values.items())))
        self.plans = {self.plan}
        self.settled = False

    def message(self, begun: bool) -> GossipIdentity:
        """Describe this peer to another peer."""
        return GossipIdentity(
            layout=self._model.layout.to_json(),
            hashes=self._model.hashes,
            plan=self._values,
            plans=sorted(self.plans),
            begun=begun,
            settled=self.settled,
            data_schema=self.schema,
        )

    def difference(self, other: GossipIdentity, begun: bool) -> str:
        """Return why the other peer cannot belong to this run, or an empty string."""
        try:
            theirs, ours = ModelLayout.from_json(other.layout), self._model.layout
            if theirs.forms != ours.forms or len(other.hashes) != len(ours.forms):
                return "its model has other shapes"
            places = order(theirs.names, ours.names)
        except ValueError:
            return "its arrays have other names"
        if places is not None and places != sorted(places):
            return "its arrays are in another order"
        if difference := schema_difference(other.data_schema, self.schema):
            return f"it has {difference}"
        if (begun or other.begun) and self.plans.isdisjoint(other.plans):
            names = sorted({name for name, _ in self._values.items() ^ dict(other.plan).items()})
            return f"its plan differs in {', '.join(names)}"
        return ""

    def accept(self, other: GossipIdentity) -> list[str]:
        """Add a peer without a `difference` to the run, and return the warnings about it."""
        model = self._model
        warnings: list[str] = []
        if self.plans.isdisjoint(other.plans):
            warnings.append("a learner with another plan starts together with this learner, and their models are mixed")
        self.plans.update(other.plans)
        model.thaw(ModelLayout.from_json(other.layout).shared)
        if any(other.hashes[place] != model.hashes[place] for place in model.layout.shared):
            warnings.append("a learner has other start weights, and the run continues because everything else is equal")
        return warnings


def _canonical(value: object) -> str:
    """Return a string that is equal for equal values in every process."""
    try:
        return json.dumps(value, sort_keys=True, default=_plain)
    except TypeError, ValueError:  # a dictionary with unusual keys, or a cycle
        return type(value).__qualname__


def _plain(value: Any) -> object:
    """Arrays count by their numbers, functions and classes by their names, and other objects by their classes."""
    if hasattr(value, "tolist") and not isinstance(value, type):
        return value.tolist()
    return getattr(value, "__qualname__", type(value).__qualname__)


ASK_S = 1.0
"""The timeout for a peer's introduction, in seconds. A peer that misses it is asked again later."""
QUIET_S = 1.0
"""Training starts when no learner has joined for this many seconds."""
LOOK_S = 0.1
LOOK_EACH_S = 0.01
"""The interval between two scans of the live agents, in seconds per agent."""
WARN_S = 10.0
"""Seconds after which a warning about missing learners is logged."""
WAIT_S = 600.0
"""Seconds after which the wait for missing learners fails."""
QUERY = full_name(LearnerStateQuery)


class PeerDiscovery:
    """Tracks the other learners of a run.

    Args:
        federation: the name of the federation.
        run: the result of `run_id`.
        identity: separates experiments that have the same run id.

    Attributes:
        names: the other learners that are online.
        seen: all other learners that have ever been online.
        changed_s: when the last new learner was found, on the event loop's clock.
        begun: whether this learner or any of its peers has started to train.
    """

    def __init__(self, federation: str, run: int, identity: ExperimentIdentity) -> None:
        self._federation = federation
        self._run = run
        self._identity = identity
        self._identities: dict[str, GossipIdentity] = {}  # of the learners of this run
        self._conflicts: dict[str, str] = {}  # how the learners of other experiments differ
        self._warned: set[str] = set()
        self._ours: dict[tuple[str, int], bool] = {}  # by name and epoch
        self._there: set[tuple[str, int]] = set()
        self._silent_s: dict[tuple[str, int], float] = {}  # since when membership has not listed each peer
        self._look_s = 0.0
        self.names: frozenset[str] = frozenset()
        self.seen: set[str] = set()
        self.changed_s = 0.0
        self.begun = False

    @property
    def identities(self) -> dict[str, GossipIdentity]:
        """How the other learners of this run have introduced themselves."""
        return dict(self._identities)

    def adopt_schema(self, offered: DataSchema) -> None:
        """Fill the gaps in this learner's schema from most peers, or else from a model that is about to be mixed in.

        Otherwise, a learner with plain arrays would carry weights between two peers whose columns differ.
        """
        if offered.keys() - self._identity.schema.keys():
            votes = [self._identities[name].data_schema for name in sorted(self._identities)]
            self._identity.schema.update(complete_schema(complete_schema(self._identity.schema, votes), [offered]))

    async def look(self, number: int, transfer_s: float, ctx: Context) -> dict[str, int]:
        """Exchange introductions with unknown peers, and report that this learner has completed `number` rounds.

        Returns the number of completed rounds for each new peer of this run.

        Args:
            transfer_s: how long the shares of a round can delay other messages on a slow line.
        """
        if ctx.now() < self._look_s:
            return {}
        alive = [(peer.id.name, peer.id.epoch) for peer in ctx.peers.alive() if QUERY in peer.answers]
        self._look_s = ctx.now() + LOOK_EACH_S * len(alive)
        there = [peer for peer in alive if peer[0] != ctx.me]
        there += await self._delayed(there, transfer_s, ctx)
        strangers = [peer for peer in there if peer not in self._ours]
        states = await asyncio.gather(*(self._ask(name, number, ctx) for name, _ in strangers))
        rounds: dict[str, int] = {}
        for peer, state in zip(strangers, states, strict=True):
            if state is None:
                continue
            if state.run != self._run:
                self._ours[peer] = False
                if state.federation == self._federation:
                    self._leave_out(
                        peer[0], "its model has other shapes, or it learns for another number of rounds", ctx
                    )
            elif self._admit(peer, state.identity, ctx):
                rounds[peer[0]] = state.round
                self.begun |= state.begun
        for name, _ in self._there.difference(there):
            if name not in dict(there):
                self._identities.pop(name, None)
                self._conflicts.pop(name, None)
        self._there = set(there)
        self._ours = {peer: self._ours[peer] for peer in there if peer in self._ours}
        self.names = frozenset(name for (name, _), ours in self._ours.items() if ours)
        if self.names - self.seen:
            self.seen |= self.names
            self.changed_s = ctx.now()
        return rounds

    async def _delayed(
        self, alive: Collection[tuple[str, int]], transfer_s: float, ctx: Context
    ) -> list[tuple[str, int]]:
        """Return the peers that membership has given up, but whose heartbeats may only be waiting behind shares."""
        now, names = ctx.now(), dict(alive)
        silent = sorted(peer for peer in self._there if self._ours.get(peer) and peer[0] not in names)
        self._silent_s = {peer: self._silent_s.get(peer, now) for peer in silent}
        recent = [peer for peer in silent if now + LOOK_S - self._silent_s[peer] < transfer_s]
        connected = await asyncio.gather(*(_is_connected(name, ctx) for name, _ in recent))
        return list(compress(recent, connected))

    async def gather(self, enough: int, ctx: Context) -> None:
        """Wait until `enough` learners, including this one, have joined and no more arrive, or until a peer trains.

        Raises:
            TooFewReplies: too few learners have joined within ten minutes.
            ConfigurationError: too few learners have joined within ten seconds, and another experiment uses the name.
        """
        since_s, warned = ctx.now(), False
        while not (self.begun and self.names):
            now = ctx.now()
            if len(self.seen) + 1 >= enough and now - max(since_s, self.changed_s) >= QUIET_S:
                self.begun = True
                return
            if now - since_s >= WARN_S and self._conflicts and len(self.seen) + 1 < enough:
                name, difference = min(self._conflicts.items())
                raise ConfigurationError(
                    f"The learner {name!r} of the federation {self._federation!r} runs another experiment: "
                    f"{difference}. Run the same program everywhere, stop the learners of the other experiment, or "
                    "pass another name= to Gossip."
                )
            if now - since_s >= WARN_S and not warned:
                warned = True
                ctx.log.warning("waits for other learners", federation=self._federation, there=len(self.names) + 1)
            if now - since_s >= WAIT_S:
                raise TooFewReplies(
                    f"federation {self._federation!r}: {len(self.seen) + 1} of {enough} learners joined "
                    f"in {WAIT_S:g} s. "
                    "Start the others on nodes that host Membership, or use a lower enough="
                )
            await asyncio.sleep(LOOK_S)

    async def report_duplicates(self, ctx: Context) -> None:
        """Log each name that several learners use. This takes a roll call, as membership lists a node's name once."""
        try:
            replies = await ctx.gather(LearnerStateQuery(), LearnerState, timeout_s=QUIET_S)
        except AgentBusError as error:
            ctx.log.debug("the learners' names were not compared", error=str(error))
            return
        hosts = {ctx.me: {(ctx.node, ctx.epoch)}}
        for reply in replies:
            hosts.setdefault(reply.sender, set()).add((reply.message.node, reply.message.epoch))
        for name in sorted({ctx.me, *(reply.sender for reply in replies if reply.message.run == self._run)}):
            if len(hosts[name]) > 1:
                nodes = sorted(node for node, _ in hosts[name])
                ctx.log.warning(DUPLICATE_NAME, federation=self._federation, learner=name, nodes=nodes)

    def met(self, query: LearnerStateQuery, ctx: Context) -> bool:
        """Handle the query of another learner, and return whether that learner belongs to this run."""
        peer = ctx.sender, ctx.sender_epoch
        if query.run != self._run:
            return False
        # Only a peer that has been admitted asks for the model, so that request needs no identity.
        ours = self._admit(peer, query.identity, ctx) if query.HasField("identity") else query.model
        self.begun |= ours and query.round > 0
        return ours

    def _admit(self, peer: tuple[str, int], other: GossipIdentity, ctx: Context) -> bool:
        """Decide whether a peer with the same run id belongs to this experiment."""
        name = peer[0]
        difference = self._identity.difference(other, self.begun)
        self._ours[peer] = not difference
        if difference:
            if self._conflicts.get(name) != difference:
                self._leave_out(name, difference, ctx)
            self._conflicts[name] = difference
            return False
        self._conflicts.pop(name, None)
        self._identities[name] = other
        for warning in self._identity.accept(other):
            if warning not in self._warned:
                self._warned.add(warning)
                ctx.log.warning(warning, federation=self._federation, learner=name)
        return True

    def _leave_out(self, name: str, why: str, ctx: Context) -> None:
        ctx.log.warning(f"a learner of this federation is left out: {why}", federation=self._federation, learner=name)

    async def _ask(self, name: str, number: int, ctx: Context) -> LearnerState | None:
        query = LearnerStateQuery(run=self._run, round=number, identity=self._identity.message(self.begun))
        try:
            return await ctx.request(query, LearnerState, to=name, timeout_s=ASK_S)
        except AgentBusError:  # it starts, or has just died
            return None


async def _is_connected(name: str, ctx: Context) -> bool:
    """Return whether the broker still has a subscription of this learner, however slow its replies are."""
    try:
        await ctx.request(LearnerStateQuery(), LearnerState, to=name, timeout_s=QUIET_S)
    except AgentBusError as error:
        return not isinstance(error, NoResponders)
    return True
