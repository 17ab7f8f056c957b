"""A buyer publishes demands, chooses offers, puts money into escrow, checks answers, and pays or disputes."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from random import Random

from agentbus import Agent, Context, on, on_start, rpc
from agentbus.awards import Bid, best
from agentbus.errors import EscrowRefused
from agentbus.market import EscrowClient, Refusal, Tick, Value, decode, encode, expected_gain
from agentbus.market.agreements import (
    Acceptance,
    Agreement,
    AgreementEffect,
    AgreementState,
    Approval,
    Contest,
    Demand,
    Escrowed,
    Instruct,
    Offer,
    Ruling,
)
from agentbus.wire.v1 import market_pb2 as words

from .cast import ARBITER, OFFERS_S, SETTLE_S, WORK_S, WORTH, Clock
from .primes import answers, count, described
from .v1.compute_pb2 import (
    Decline,
    JoinReply,
    JoinRequest,
    RatingReply,
    RatingRequest,
    TrustReply,
    TrustRequest,
    Turn,
    TurnReply,
)

PATIENCE_S = 1.0
GOOD, BAD, SILENT = 0.1, -1.0, -0.5
"""The possible ratings. A correct sample proves little, while a wrong answer proves cheating."""
NEWCOMER = 0.5
"""The assumed probability that an unrated provider does the work. A provider that has lost all trust has 0."""
TRIAL = 0.1
"""The share of jobs that go to the cheapest unrated provider. Otherwise some providers would never get a job."""
ATTEMPTS = 3
"""The maximum number of providers that are tried for one job if they keep crashing."""
S = AgreementState


@dataclass(frozen=True, slots=True, kw_only=True)
class Deal:
    """The buyer's record of a finished agreement. Money is in cents."""

    round: int
    demand: str
    buyer: str
    provider: str
    price: int
    units: int
    paid: int
    state: AgreementState


class Lab(Agent):
    """A laboratory that buys prime counts.

    Args:
        blocks: the blocks to count, in order.
        ledger: the escrow ledger's name.
        clock: the market's clock.
        seed: the seed for choices and samples. A real buyer would draw its sample with `secrets`, after the answers
            have arrived.
        sample: the number of answers to check in each job.
        patience_s: the maximum wait for offers and for results.

    Attributes:
        answers: the paid answers, by block.
        deals: the outcomes of the buyer's demands.
        late: the number of offers that arrived too late.
    """

    def __init__(
        self, blocks: Sequence[int], ledger: str, clock: Clock, seed: int, sample: int, patience_s: float = PATIENCE_S
    ) -> None:
        self.answers: dict[int, int] = {}
        self.deals: list[Deal] = []
        self.late = 0
        self._todo = deque(blocks)
        self._ledger = ledger
        self._clock = clock
        self._seed = seed
        self._sample = sample
        self._patience_s = patience_s
        self._known: dict[str, None] = {}
        self._silent: set[str] = set()
        self._answered: set[str] = set()
        self._now: Agreement | None = None
        self._owed: list[Instruct] = []
        self._news = asyncio.Event()

    @on_start
    async def open(self, ctx: Context) -> None:
        """Open an escrow account."""
        await EscrowClient(ctx, self._ledger).open(f"{ctx.me}-opens", ctx.me)

    # -- incoming messages ---------------------------------------------------------------------------------------------

    @rpc(JoinRequest, JoinReply)
    async def meet(self, request: JoinRequest, ctx: Context) -> JoinReply:
        """Record a provider that has joined or returned."""
        self._known[ctx.sender] = None
        self._silent.discard(ctx.sender)
        return JoinReply()

    @on(words.Offer)
    async def offered(self, message: words.Offer, ctx: Context) -> None:
        """Handle an offer, which may be for another buyer's demand."""
        if not message.demand.startswith(f"{ctx.me}-") or message.provider != ctx.sender:
            return
        refused = self._hear(decode(message)) if message.demand == self._open else True
        self.late += refused
        self._heard(message.demand, ctx.sender)

    @on(Decline)
    async def declined(self, message: Decline, ctx: Context) -> None:
        """Record that a provider will not make an offer."""
        self._heard(message.demand, ctx.sender)

    @on(words.Usage)
    async def used(self, message: words.Usage, ctx: Context) -> None:
        """Handle a provider's report that the work is done."""
        if message.demand == self._open and message.provider == ctx.sender:
            self._hear(decode(message))
            self._news.set()

    def _heard(self, demand: str, provider: str) -> None:
        self._silent.discard(provider)  # the provider is alive
        if demand == self._open:
            self._answered.add(provider)
            self._news.set()

    @property
    def _open(self) -> str:
        """Look up the demand that is currently open."""
        return self._now.demand.id if self._now is not None else ""

    def _hear(self, event: Value) -> bool:
        """Pass an input to the agreement, and return whether the agreement refused it."""
        assert self._now is not None
        assert not isinstance(event, Demand)
        return any(isinstance(effect, Refusal) for effect in self._now.handle(event, self._clock()))

    # -- actions -------------------------------------------------------------------------------------------------------

    @rpc(Turn, TurnReply)
    async def turn(self, turn: Turn, ctx: Context) -> TurnReply:
        """Buy the counts for this many blocks, if any provider makes an offer."""
        await self._reclaim(ctx)
        blocks = [self._todo.popleft() for _ in range(min(turn.units, len(self._todo)))]
        for attempt in range(ATTEMPTS if blocks else 0):
            if not await self._died(f"{ctx.me}-{turn.round:02}-{attempt}", blocks, ctx):
                break
        self._todo.extendleft(block for block in reversed(blocks) if block not in self.answers)
        return TurnReply()

    async def _died(self, name: str, blocks: list[int], ctx: Context) -> bool:
        """Run one demand to its end. Return True if it must be repeated because the provider never reported."""
        now, deal = self._clock(), self._demanded(name, blocks, ctx)
        demand = deal.demand
        await ctx.publish(encode(demand))
        if not await self._until(lambda: self._answered >= self._known.keys() - self._silent):
            self._silent |= self._known.keys() - self._answered
        if (offer := await self._choice(deal, ctx)) is None:
            deal.handle(Tick(), demand.offers_until_s)
            return False
        acceptance = Acceptance(demand=name, provider=offer.provider)
        await self._do(deal.handle(acceptance, now), ctx)
        deal.handle(Escrowed(demand=name, hold=deal.hold), now)
        await ctx.publish(encode(acceptance))
        if await self._until(lambda: deal.state is not S.AGREED):
            await self._check(deal, blocks, ctx)
        else:  # no answers arrived, so the money is refunded when the hold expires
            effects = deal.handle(Tick(), demand.work_until_s)
            self._owed += [effect for effect in effects if isinstance(effect, Instruct)]
            self._silent.add(offer.provider)
        await self._write_down(deal, offer, ctx)
        return deal.state is S.EXPIRED

    async def _write_down(self, deal: Agreement, offer: Offer, ctx: Context) -> None:
        """Record the outcome of a deal, and rate the provider."""
        units = deal.usage.units if deal.usage is not None else 0
        self.deals.append(
            Deal(
                round=self._clock.round,
                demand=deal.demand.id,
                buyer=ctx.me,
                provider=offer.provider,
                price=offer.price,
                units=units,
                paid=deal.paid,
                state=deal.state,
            )
        )
        satisfaction = SILENT if deal.state is S.EXPIRED else GOOD if deal.paid == units * offer.price else BAD
        rating = RatingRequest(demand=deal.demand.id, provider=offer.provider, satisfaction=satisfaction)
        await ctx.request(rating, RatingReply, to=ARBITER)

    def _demanded(self, name: str, blocks: list[int], ctx: Context) -> Agreement:
        now = self._clock()
        demand = Demand(
            id=name,
            buyer=ctx.me,
            account=ctx.me,
            work=described(blocks),
            units=len(blocks),
            price=WORTH,
            made_s=now,
            offers_until_s=now + OFFERS_S,
            work_until_s=now + WORK_S,
            settle_until_s=now + SETTLE_S,
            arbiter=ARBITER,
        )
        self._now, self._answered = Agreement(demand), set()
        return self._now

    async def _choice(self, deal: Agreement, ctx: Context) -> Offer | None:
        """Return the offer with the highest expected gain, or None if no offer gains anything."""
        found = await ctx.request(TrustRequest(), TrustReply, to=ARBITER)
        rated = set(found.rated)
        known = {name: trust for name, trust in found.trust.items() if trust > 0.0 or name in rated}
        score = expected_gain(WORTH, known, newcomer=NEWCOMER)
        bids = [
            Bid(bidder=name, bid=deal.offers[name].price) for name in sorted(deal.offers)
        ]  # independent of arrival order
        unknown = [bid for bid in bids if bid.bidder not in rated]
        if unknown and self._chance(f"{deal.demand.id} trial").random() < TRIAL:
            bids = unknown
        ranked, _ = best(score).rank(bids, WORTH)
        return deal.offers[ranked[0].bid.bidder] if ranked and score(ranked[0].bid) > 0.0 else None

    async def _check(self, deal: Agreement, blocks: list[int], ctx: Context) -> None:
        """Recount a sample, and then either pay or open a dispute."""
        assert deal.usage is not None
        name, now = deal.demand.id, self._clock()
        counts = answers(deal.usage.evidence)
        sample = self._chance(f"{name} sample").sample(range(len(blocks)), min(self._sample, len(blocks)))
        whole = len(counts) == len(blocks) == deal.usage.units
        if whole and all(count(blocks[place]) == counts[place] for place in sample):
            await self._do(deal.handle(Approval(demand=name), now), ctx)
            self.answers |= zip(blocks, counts, strict=True)
            await ctx.publish(encode(Approval(demand=name)))
            return
        contest = Contest(demand=name, by=ctx.me, reason="an answer of the sample is wrong")
        await self._do(deal.handle(contest, now), ctx)
        await ctx.publish(encode(contest))
        ruling = decode(await ctx.request(encode(contest), words.Ruling, to=ARBITER))
        assert isinstance(ruling, Ruling)
        deal.handle(ruling, now)

    def _chance(self, of: str) -> Random:
        return Random(f"{self._seed} {of}")

    async def _do(self, effects: list[AgreementEffect], ctx: Context) -> None:
        for effect in effects:
            if isinstance(effect, Instruct) and effect.by == ctx.me:
                await EscrowClient(ctx, self._ledger).do(effect.transaction, effect.command)

    async def _reclaim(self, ctx: Context) -> None:
        """Request refunds for holds that have expired."""
        owed, self._owed = self._owed, []
        for instruct in owed:
            try:
                await EscrowClient(ctx, self._ledger).do(instruct.transaction, instruct.command)
            except EscrowRefused:
                self._owed.append(instruct)  # the hold has not expired yet

    async def _until(self, done: Callable[[], bool]) -> bool:
        """Wait for a condition until the timeout, and return whether the condition holds."""
        with suppress(TimeoutError):
            async with asyncio.timeout(self._patience_s):
                while not done():
                    self._news.clear()
                    await self._news.wait()
        return done()
