"""Agreements, which lead from a demand through offers and usage to a payment or a dispute. Pure.

The buyer, the provider and the arbiter each keep an `Agreement`. They pass it the messages that they receive and their
own decisions, and carry out its `Instruct` effects on an escrow ledger. Transaction ids are derived from the demand's
id, so a transaction that is repeated after a restart is executed only once.

::

    demanded -> offered -> agreed -> used -> settled
        |          |          |        `---> disputed -> resolved
        `----------+----------'-> expired

Invariants: only one offer is accepted. The payment never exceeds what was agreed or what was used. Money that is not
paid returns to the buyer. Each state is left only once.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from math import isfinite

from .._support._validation import check_key, number, settle_whole, shown
from ..errors import ConfigurationError
from ._model import MAX_BIDDERS, Reason, Refusal, Tick, checked, wrong_amount
from .escrow._model import Command, Dispute, Hold, Refund, Resolve, Settle, is_name

__all__ = [
    "Acceptance",
    "Agreement",
    "AgreementEffect",
    "AgreementState",
    "Approval",
    "Contest",
    "Demand",
    "Escrowed",
    "Instruct",
    "Moved",
    "Offer",
    "Paid",
    "Ruling",
    "Usage",
]

REPORT_DELAY_S = 5.0
"""The longest delay of a report on its way to the other parties, seconds."""
GRACE_S = 60.0
"""The least time between the deadline for payment and the end of the hold, seconds. In it, an unpaid provider can
dispute."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Demand:
    """A buyer's demand and its terms. Times are Unix times in seconds.

    Attributes:
        id: An id that the buyer chooses, which must match ``[A-Za-z0-9_-]{1,100}``.
        work: A free-text description of the work.
        units: The maximum number of units that may be used.
        price: The highest price of one unit, in ticks.
        offers_until_s: The deadline for offers.
        work_until_s: The deadline for the usage report.
        settle_until_s: The deadline for payment or dispute.
        arbiter: The agent that decides a dispute. If it is empty, disputes are impossible.
    """

    id: str
    buyer: str
    account: str
    work: str
    units: int
    price: int
    made_s: float
    offers_until_s: float
    work_until_s: float
    settle_until_s: float
    arbiter: str = ""

    def __post_init__(self) -> None:
        for name in ("units", "price", "made_s", "offers_until_s", "work_until_s", "settle_until_s"):
            object.__setattr__(self, name, number(f"Demand: {name}", getattr(self, name)))
        settle_whole(self, "units", "price")


@dataclass(frozen=True, slots=True, kw_only=True)
class Offer:
    """Event: a provider offers to do the work at this price per unit."""

    demand: str
    provider: str
    account: str
    price: int

    def __post_init__(self) -> None:
        check_key("provider", self.provider)
        settle_whole(self, "price")


@dataclass(frozen=True, slots=True, kw_only=True)
class Acceptance:
    """Event: the buyer accepts the offer of a provider."""

    demand: str
    provider: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Escrowed:
    """Event: the ledger has reserved the buyer's money. Check this in the ledger before you pass the event."""

    demand: str
    hold: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Usage:
    """Event: the provider reports the used units. `evidence` allows the buyer to check them."""

    demand: str
    provider: str
    units: int
    evidence: bytes = b""

    def __post_init__(self) -> None:
        settle_whole(self, "units")


@dataclass(frozen=True, slots=True, kw_only=True)
class Approval:
    """Event: the buyer has checked the work, and pays."""

    demand: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Contest:
    """Event: the buyer or the provider opens a dispute, which the arbiter must decide."""

    demand: str
    by: str
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Ruling:
    """Event: the arbiter decides the number of used units."""

    demand: str
    units: int

    def __post_init__(self) -> None:
        settle_whole(self, "units")


@dataclass(frozen=True, slots=True, kw_only=True)
class Paid:
    """Event: the ledger has paid the provider or refunded the buyer. Check the ledger before you pass the event."""

    demand: str


AgreementEvent = Offer | Acceptance | Escrowed | Usage | Approval | Contest | Ruling | Paid | Tick


class AgreementState(Enum):
    """The state of an agreement."""

    DEMANDED = "demanded"
    OFFERED = "offered"
    AGREED = "agreed"
    USED = "used"
    SETTLED = "settled"
    DISPUTED = "disputed"
    RESOLVED = "resolved"
    EXPIRED = "expired"


S = AgreementState


@dataclass(frozen=True, slots=True, kw_only=True)
class Instruct:
    """Effect: an agent must send a command to the escrow ledger, with `EscrowClient.do`.

    Attributes:
        by: The agent that must send the command.
        not_before_s: Wait until this Unix time before you send the command. The ledger may refuse it earlier.
    """

    by: str
    transaction: str
    command: Command
    not_before_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Moved:
    """Effect: the agreement has a new state."""

    state: AgreementState


AgreementEffect = Instruct | Moved | Refusal
"""An effect that `Agreement.handle` returns, which is an `Instruct`, a `Moved` or a `Refusal`."""


class Agreement:
    """The state machine of one agreement, from one party's point of view.

    The buyer, the provider and the arbiter each run a copy. It does not read the ledger, and your agents must exchange
    the events, and carry out each `Instruct`. An instruction can be repeated after a restart without paying twice,
    because the transaction ids start with the demand's id. An invalid event returns a `Refusal`.

    `Offer` leads to the state `OFFERED`. `Acceptance` instructs the buyer to place the hold, and `Escrowed` leads to
    `AGREED`. `Usage` leads to `USED`, `Approval` to `SETTLED`, `Contest` to `DISPUTED`, and `Ruling` to `RESOLVED`. The
    provider is never paid for more units than were agreed or reported.

    If no usage is reported in time, the agreement expires, and the buyer is instructed to take its money back when the
    hold has expired. If the usage is not paid by `settle_until_s` and there is an arbiter, the provider is instructed
    to open a dispute. To avoid a needless dispute, pass `Paid` as soon as the payment is in the ledger.

    With an arbiter, a payment for fewer units than agreed leaves the rest held, so that the provider can dispute it.
    The provider should pass `Paid` only after it has checked the amount, and is then instructed to release the rest. In
    case it never does, the buyer is instructed to take the rest back when the hold has expired. The ledger refuses the
    second of these two instructions with `Reason.ENDED`.

    `agentbus.market.encode` and `agentbus.market.decode` convert the events to and from protobuf messages.

    Args:
        demand: The buyer's demand.

    Attributes:
        state: The current state.
        offers: The last offer of each provider.
        accepted: The accepted offer.
        usage: The reported usage.
        contest: The dispute, if there is one.
        paid: The provider's payment in ticks, after a settlement or ruling.

    Raises:
        ConfigurationError: The terms are contradictory.
    """

    def __init__(self, demand: Demand) -> None:
        _check(demand)
        self.demand = demand
        self.state = S.DEMANDED
        self.offers: dict[str, Offer] = {}
        self.accepted: Offer | None = None
        self.usage: Usage | None = None
        self.contest: Contest | None = None
        self.paid = 0
        self._hold_for_s = demand.settle_until_s + GRACE_S - demand.made_s  # the same in every repetition
        self._escrowed_s: float | None = None
        self._confirmed = False  # the payment is in the ledger
        self._overdue = False  # no payment was seen by `settle_until_s`
        self._rest_is_held = False  # the settlement leaves money in the hold, which the buyer may have to take back

    @property
    def hold(self) -> str:
        """The id of the hold in the ledger."""
        return f"{self.demand.id}-hold"

    @property
    def escrow(self) -> int:
        """The held ticks: the accepted unit price times ``demand.units``, or 0 before acceptance."""
        return 0 if self.accepted is None else self.demand.units * self.accepted.price

    def ranking(self) -> list[Offer]:
        """Return the offers, lowest price first. Ties go to the earlier offer."""
        return sorted(self.offers.values(), key=lambda offer: offer.price)

    def next_deadline(self) -> float | None:
        """Return the Unix time at which to pass a `Tick` to `handle`, or None."""
        match self.state:
            case S.DEMANDED | S.OFFERED:
                return self.demand.offers_until_s if self.accepted is None else self.demand.work_until_s
            case S.AGREED:
                return self.demand.work_until_s
            case S.USED:
                return self.demand.settle_until_s
            case S.SETTLED if self.demand.arbiter and self.paid and not (self._confirmed or self._overdue):
                return self.demand.settle_until_s
            case S.SETTLED if self._rest_is_held:
                return self.demand.settle_until_s + GRACE_S
            case _:
                return None

    def handle(self, event: AgreementEvent, now: float) -> list[AgreementEffect]:
        """Handle an event, and return the effects. `now` is the current Unix time."""
        effects = self._expire(now)
        if isinstance(event, Tick):
            return effects
        party = event.provider if isinstance(event, Offer | Usage) else self.demand.buyer
        if event.demand != self.demand.id:
            return [
                *effects,
                Refusal(party=party, reason=Reason.WRONG_EVENT, text=f"the event belongs to demand {event.demand!r}"),
            ]
        match event:
            case Offer():
                return effects + self._offer(event)
            case Acceptance():
                return effects + self._accept(event)
            case Escrowed():
                return effects + self._escrowed(event, now)
            case Usage():
                return effects + self._use(event, now)
            case Approval():
                return effects + self._approve()
            case Contest():
                return effects + self._contest(event)
            case Ruling():
                return effects + self._rule(event)
            case Paid():
                return effects + self._confirm_payment()

    # -- before the work -------------------------------------------------------------------------------------------

    def _offer(self, offer: Offer) -> list[AgreementEffect]:
        if self.state not in (S.DEMANDED, S.OFFERED) or self.accepted is not None:
            return [self._late(offer.provider, "offers are closed")]
        if (wrong := wrong_amount(offer.provider, offer.price, least=1, what="price")) is not None:
            return [wrong]
        if offer.price > self.demand.price:
            text = f"{offer.price} a unit is above {self.demand.price}"
            return [Refusal(party=offer.provider, reason=Reason.TOO_LARGE, text=text)]
        if offer.provider not in self.offers and len(self.offers) >= MAX_BIDDERS:
            return [Refusal(party=offer.provider, reason=Reason.FULL, text=f"{MAX_BIDDERS} have offered already")]
        self.offers[offer.provider] = offer
        return [] if self.state is S.OFFERED else [self._to(S.OFFERED)]

    def _accept(self, acceptance: Acceptance) -> list[AgreementEffect]:
        offer = self.offers.get(acceptance.provider)
        if self.accepted is not None or self.state is not S.OFFERED:
            return [self._late(self.demand.buyer, "no offer can be accepted")]
        if offer is None:
            text = f"{acceptance.provider!r} has not offered"
            return [Refusal(party=self.demand.buyer, reason=Reason.NOT_INVITED, text=text)]
        self.accepted = offer
        hold = Hold(
            payer=self.demand.account,
            payee=offer.account,
            amount=self.escrow,
            for_s=self._hold_for_s,
            arbiter=self.demand.arbiter,
        )
        return [Instruct(by=self.demand.buyer, transaction=self.hold, command=hold)]

    def _escrowed(self, escrowed: Escrowed, now: float) -> list[AgreementEffect]:
        if self.accepted is None or self.state is not S.OFFERED:
            return [self._late(self.demand.buyer, "no hold is expected")]
        if escrowed.hold != self.hold:
            text = f"hold {escrowed.hold!r} is not this demand's, {self.hold!r}"
            return [Refusal(party=self.demand.buyer, reason=Reason.NO_SUCH_HOLD, text=text)]
        self._escrowed_s = now
        return [self._to(S.AGREED)]

    # -- after the work --------------------------------------------------------------------------------------------

    def _use(self, usage: Usage, now: float) -> list[AgreementEffect]:
        if self.accepted is None or usage.provider != self.accepted.provider:
            text = f"{usage.provider!r} is not the agreed provider"
            return [Refusal(party=usage.provider, reason=Reason.NOT_YOURS, text=text)]
        on_its_way = self._unused and now < self.demand.work_until_s + REPORT_DELAY_S
        if self.state is not S.AGREED and not on_its_way:
            return [self._late(usage.provider, "no usage report is expected")]
        if (wrong := self._wrong_units(usage.provider, usage.units, self.demand.units)) is not None:
            return [wrong]
        self.usage = usage
        return [self._to(S.USED)]

    def _approve(self) -> list[AgreementEffect]:
        if self.state is not S.USED or self.usage is None:
            return [self._late(self.demand.buyer, "there is nothing to pay")]
        self.paid = self._price(self.usage.units)
        self._rest_is_held = bool(self.demand.arbiter) and 0 < self.paid < self.escrow
        command = Settle(hold=self.hold, amount=self.paid) if self.paid else Refund(hold=self.hold)
        by = self.demand.buyer if self.paid else self.usage.provider
        return [self._to(S.SETTLED), Instruct(by=by, transaction=f"{self.demand.id}-settle", command=command)]

    def _confirm_payment(self) -> list[AgreementEffect]:
        is_first, self._confirmed = not self._confirmed, True
        if not (is_first and self.state is S.SETTLED and self._rest_is_held and self.accepted is not None):
            return []
        command = Refund(hold=self.hold)
        return [Instruct(by=self.accepted.provider, transaction=f"{self.demand.id}-accept", command=command)]

    def _contest(self, contest: Contest) -> list[AgreementEffect]:
        if contest.by not in (self.demand.buyer, self.accepted.provider if self.accepted else ""):
            text = f"{contest.by!r} has no part in demand {self.demand.id!r}"
            return [Refusal(party=contest.by, reason=Reason.NOT_YOURS, text=text)]
        provider_may_contest = (
            (self._unused or self._overdue) and self.accepted is not None and contest.by == self.accepted.provider
        )
        if self.state is not S.USED and not provider_may_contest:
            return [self._late(contest.by, "there is nothing to dispute")]
        if not self.demand.arbiter:
            return [Refusal(party=contest.by, reason=Reason.NO_ARBITER, text="the demand names no arbiter")]
        self.contest = contest
        return [self._to(S.DISPUTED), self._dispute(contest.by)]

    def _dispute(self, by: str) -> Instruct:
        return Instruct(by=by, transaction=f"{self.demand.id}-dispute", command=Dispute(hold=self.hold))

    def _rule(self, ruling: Ruling) -> list[AgreementEffect]:
        if self.state is not S.DISPUTED:
            return [self._late(self.demand.arbiter, "there is nothing to decide")]
        used = self.demand.units if self.usage is None else self.usage.units  # the arbiter may know more
        if (wrong := self._wrong_units(self.demand.arbiter, ruling.units, used)) is not None:
            return [wrong]
        self.paid = self._price(ruling.units)
        command = Resolve(hold=self.hold, amount=self.paid, includes_paid=True)
        by = self.demand.arbiter
        return [self._to(S.RESOLVED), Instruct(by=by, transaction=f"{self.demand.id}-resolve", command=command)]

    # -- time ------------------------------------------------------------------------------------------------------

    def _expire(self, now: float) -> list[AgreementEffect]:
        due = self.next_deadline()
        if due is None or now < due:
            return []
        if self.accepted is None:
            return [self._to(S.EXPIRED)]
        if self.state is S.SETTLED and (self._confirmed or self._overdue):
            self._rest_is_held = False
            return [self._refund(now)]
        if self.state is S.SETTLED:  # approved, but perhaps not paid: if it was paid in full, the ledger refuses this
            self._overdue = True
            return [self._dispute(self.accepted.provider)]
        if self.state is S.USED and self.demand.arbiter:
            return self._contest(Contest(demand=self.demand.id, by=self.accepted.provider, reason="not paid in time"))
        return [self._to(S.EXPIRED), self._refund(now)]

    def _refund(self, now: float) -> Instruct:
        made_s = now if self._escrowed_s is None else self._escrowed_s  # an upper bound
        return Instruct(
            by=self.demand.buyer,
            transaction=f"{self.demand.id}-refund",
            command=Refund(hold=self.hold),
            not_before_s=made_s + self._hold_for_s,
        )

    @property
    def _unused(self) -> bool:
        """Whether it has expired without a report, which other parties may have received in time."""
        return self.state is S.EXPIRED and self._escrowed_s is not None and self.usage is None

    def _to(self, state: AgreementState) -> Moved:
        self.state = state
        return Moved(state)

    def _price(self, units: int) -> int:
        return 0 if self.accepted is None else units * self.accepted.price

    def _wrong_units(self, party: str, units: int, most: int) -> Refusal | None:
        if (wrong := wrong_amount(party, units, what="units", of="units")) is not None:
            return wrong
        if units > most:
            text = f"{units} units are more than the {most} that were {'used' if self.usage else 'agreed'}"
            return Refusal(party=party, reason=Reason.TOO_LARGE, text=text)
        return None

    def _late(self, party: str, text: str) -> Refusal:
        return Refusal(party=party, reason=Reason.TOO_LATE, text=f"{text}, because the agreement is {self.state.value}")


def _check(demand: Demand) -> None:
    checked("units", demand.units, least=1, of="units")
    checked("price", demand.price, least=1)
    checked("units x price", demand.units * demand.price)
    times = (demand.made_s, demand.offers_until_s, demand.work_until_s, demand.settle_until_s)
    if not all(map(isfinite, times)) or sorted(times) != list(times):
        raise ConfigurationError(
            f"demand {demand.id!r}: made_s, offers_until_s, work_until_s and settle_until_s must be finite and in "
            "this order"
        )
    if not is_name(demand.id) or len(demand.id) > 100:
        raise ConfigurationError(
            f"demand {shown(demand.id)} has an invalid id. Use 1 to 100 letters, digits, '_' and '-'"
        )
    for name in (demand.account, demand.arbiter or demand.account):
        if not is_name(name):
            raise ConfigurationError(f"demand {demand.id!r}: {shown(name)} is not a valid name in the ledger")
