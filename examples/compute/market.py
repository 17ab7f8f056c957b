"""Runs all rounds of the market, with each agent on its own node, and collects the results."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack
from dataclasses import dataclass
from math import fsum
from secrets import token_hex

from agentbus import Agent, Node
from agentbus.market import EscrowClient, EscrowLedger, audit
from agentbus.market.agreements import AgreementState
from agentbus.market.escrow import Audit

from .arbiter import Arbiter
from .buyer import PATIENCE_S, Deal, Lab
from .cast import ARBITER, BANK, BUYERS, FUNDS, LEDGER, PROVIDERS, UNITS, Clock
from .primes import chance, count, exact_chance
from .provider import Seller
from .v1.compute_pb2 import TrustReply, TrustRequest, Turn, TurnReply

REALM = "compute"
ROUNDS, SAMPLE = 40, 3
STRETCH = 1_500
"""The number of blocks for each buyer. lab-1 starts at the number 0, lab-2 at 15 million, and lab-3 at 30 million."""
MOST_ROUNDS = STRETCH // UNITS


@dataclass(frozen=True, slots=True, kw_only=True)
class Account:
    """A provider's results. Money is in cents.

    Attributes:
        units: the number of blocks reported.
        faked: the number of invented answers.
        refused: the number of answers that the arbiter found wrong.
        paid: the number of paid blocks.
        income: the balance of the provider's account.
        lost: the number of lost disputes.
        died: the number of jobs that were accepted but never reported.
        last: the last round in which the provider had work.
        trust: the provider's share of the total trust.
    """

    name: str
    jobs: int
    units: int
    faked: int
    refused: int
    paid: int
    income: int
    lost: int
    died: int
    last: int | None
    trust: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Story:
    """A finished run.

    Attributes:
        deals: the deals, in the order of their ends.
        trust: each provider's share of the trust, after each round.
        accounts: the result of each provider.
        left: the money in the buyers' accounts, in cents.
        late: the number of offers that came too late.
        answers: the number of approved blocks.
        wrong: the number of wrong ones among them. All of them were paid.
        off: the error of the buyers' count of primes.
        expected: the expected number of disputes over deals with wrong answers, by ``1 - (1 - q)^s``.
        exact: the same for samples without repetition.
        false: the number of deals with wrong answers.
        undetected: the number of wrong answers that were paid, by demand.
        books: the result of the audit.
    """

    seed: int
    rounds: int
    sample: int
    deals: list[Deal]
    trust: dict[str, list[float]]
    accounts: dict[str, Account]
    left: dict[str, int]
    late: int
    answers: int
    wrong: int
    off: int
    expected: float
    exact: float
    false: int
    undetected: dict[str, int]
    books: Audit

    @property
    def paid(self) -> int:
        """The number of paid answers, including the correct answers of disputed deliveries."""
        return sum(account.paid for account in self.accounts.values())

    @property
    def lost(self) -> int:
        """The number of disputes that providers lost."""
        return sum(account.lost for account in self.accounts.values())

    @property
    def conserved(self) -> bool:
        """Whether the ledger passed its audit, and all deposited money is still in the accounts."""
        held = sum(account.income for account in self.accounts.values()) + sum(self.left.values())
        return self.books.sound and self.books.issued == held == FUNDS * len(BUYERS)


class Market:
    """All agents and their nodes.

    Args:
        seed: the seed of all random numbers.
        sample: the answers of a job that a buyer checks.
        url: the broker.
        patience_s: the longest wait of a buyer for a silent provider.
    """

    def __init__(self, seed: int, sample: int, url: str, patience_s: float) -> None:
        self.clock = Clock()
        self.ledger = f"run-{token_hex(4)}"  # a broker may have the ledgers of earlier runs
        self.sellers: dict[str, list[Seller]] = {kind.name: [] for kind in PROVIDERS}
        self.labs = {
            name: Lab(range(place * STRETCH, (place + 1) * STRETCH), self.ledger, self.clock, seed, sample, patience_s)
            for place, name in enumerate(BUYERS)
        }
        self._seed = seed
        self._url = url
        self._stack = AsyncExitStack()
        self._nodes: dict[str, Node] = {}
        self._dead: dict[str, int] = {}
        self._dying: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> Market:
        self.bank = await self._stack.enter_async_context(Node(self._url, realm=REALM, name=BANK))
        await self._host(LEDGER, EscrowLedger(self.ledger, issuer=BANK, clock=self.clock))
        await self._host(ARBITER, Arbiter(self.ledger, self.clock))
        mint = EscrowClient(self.bank, self.ledger)
        for name, lab in self.labs.items():
            await self._host(name, lab)
            await mint.transfer(f"funds-{name}", BANK, name, FUNDS)
        for kind in PROVIDERS:
            await self._open_shop(kind.name)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    async def round(self, number: int, units: int) -> dict[str, float]:
        """Run one round, and return the trust in each provider."""
        self.clock.round = number
        for kind in PROVIDERS:
            if kind.name in self._dead and number >= self._dead[kind.name] + kind.back:
                del self._dead[kind.name]
                await self._open_shop(kind.name)
        for turn in range(len(BUYERS)):
            buyer = BUYERS[(turn + number) % len(BUYERS)]  # rotate who buys first
            await self.bank.request(Turn(round=number, units=units), TurnReply, to=buyer, timeout_s=60.0)
        found = (await self.bank.request(TrustRequest(), TrustReply, to=ARBITER)).trust
        whole = fsum(found.values()) or 1.0  # fsum does not depend on the map's order
        return {name: found[name] / whole for name in self.sellers}

    async def _host(self, name: str, agent: Agent) -> None:
        node = Node(self._url, realm=REALM, agents={name: agent})
        self._nodes[name] = await self._stack.enter_async_context(node)

    async def _open_shop(self, name: str) -> None:
        kind = next(kind for kind in PROVIDERS if kind.name == name)
        seller = Seller(kind, self.ledger, self.clock, self._seed, self._halfway)
        self.sellers[name].append(seller)
        await self._host(name, seller)

    def _halfway(self, name: str) -> None:
        kind = next(kind for kind in PROVIDERS if kind.name == name)
        if kind.dies is not None and self.clock.round >= kind.dies and len(self.sellers[name]) == 1:
            self._dead[name] = self.clock.round
            self._dying.append(asyncio.create_task(self._nodes[name].abort()))  # simulate a crash


async def live(seed: int, rounds: int, sample: int, url: str, *, patience_s: float = PATIENCE_S) -> Story:
    """Run all rounds."""
    trust: dict[str, list[float]] = {kind.name: [] for kind in PROVIDERS}
    async with Market(seed, sample, url, patience_s) as market:
        for number in range(rounds):
            for name, share in (await market.round(number, UNITS)).items():
                trust[name].append(share)
        await market.round(rounds, 0)  # collect outstanding refunds
        books = await audit(market.bank, market.ledger)
        return _told(market, seed, rounds, sample, trust, books)


def _told(market: Market, seed: int, rounds: int, sample: int, trust: dict[str, list[float]], books: Audit) -> Story:
    deals = [deal for lab in market.labs.values() for deal in lab.deals]
    deals.sort(key=lambda deal: (deal.round, (BUYERS.index(deal.buyer) - deal.round) % len(BUYERS), deal.demand))
    made_up = {
        demand: lies for each in market.sellers.values() for seller in each for demand, lies in seller.faked.items()
    }
    answers = {block: found for lab in market.labs.values() for block, found in lab.answers.items()}
    off = {block: found - count(block) for block, found in answers.items()}
    wrong = {
        deal.demand: sum(off[block] != 0 for block in made_up.get(deal.demand, ()))
        if deal.state is AgreementState.SETTLED
        else deal.units - deal.paid // deal.price
        for deal in deals
    }
    accounts = {
        name: _account(
            name, [deal for deal in deals if deal.provider == name], made_up, books, each[-1] if each else 0.0
        )
        for name, each in trust.items()
    }
    return Story(
        seed=seed,
        rounds=rounds,
        sample=sample,
        deals=deals,
        trust=trust,
        accounts=accounts,
        left={name: books.accounts[name].balance for name in BUYERS},
        late=sum(lab.late for lab in market.labs.values()),
        answers=len(answers),
        wrong=sum(map(bool, off.values())),
        off=sum(off.values()),
        expected=sum(chance(wrong[deal.demand], deal.units, sample) for deal in deals if deal.units),
        exact=sum(exact_chance(wrong[deal.demand], deal.units, sample) for deal in deals if deal.units),
        false=sum(map(bool, wrong.values())),
        undetected={deal.demand: wrong[deal.demand] for deal in deals if deal.state is AgreementState.SETTLED},
        books=books,
    )


def _account(name: str, deals: list[Deal], made_up: dict[str, list[int]], books: Audit, trust: float) -> Account:
    paid = sum(deal.paid // deal.price for deal in deals)
    lost = [deal for deal in deals if deal.state is AgreementState.RESOLVED and deal.paid < deal.units * deal.price]
    return Account(
        name=name,
        jobs=len(deals),
        units=sum(deal.units for deal in deals),
        faked=sum(len(made_up.get(deal.demand, ())) for deal in deals),
        refused=sum(deal.units - deal.paid // deal.price for deal in lost),
        paid=paid,
        income=books.accounts[name].balance,
        lost=len(lost),
        died=sum(deal.state is AgreementState.EXPIRED for deal in deals),
        last=max((deal.round for deal in deals), default=None),
        trust=trust,
    )
