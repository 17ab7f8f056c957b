"""The values of budgets. Frozen. All amounts are whole numbers: calls, tokens, or millionths of a cent."""

from __future__ import annotations

from dataclasses import dataclass
from decimal import Decimal
from hashlib import sha256
from typing import Literal, TypeAlias, get_args

from ..._subjects import check_name
from ...errors import ConfigurationError
from ...messaging._budget_references import Payment
from .._chat_values import Usage

PLACE = "budgets"
TURN_S = 86400.0
"""Seconds after its last change for which the account of a turn is kept: a day."""
SESSION_S = 30 * 86400.0
"""The same for a session, as for its history."""


Per: TypeAlias = Literal["turn", "session", "agent", "team"]
Unit: TypeAlias = Literal["cents", "tokens", "calls"]
Price: TypeAlias = tuple[float, float]
"""Cents for a million tokens of the question, and of the answer."""
LARGEST = 1 << 62
MOST_TOKENS = 10**9
"""Tokens that a call is believed to cost at most, whatever its server says."""


@dataclass(frozen=True, slots=True)
class Terms:
    """What a budget allows: `limit` of `unit` for each turn, session or agent, or for the team."""

    unit: Unit
    limit: int
    per: Per


class Budget:
    """A limit to what language models may cost: ``Budget("team-a", cents=500, per="session")``.

    Args:
        name: letters, digits, ``-`` and ``_``.
        cents, tokens, calls: the limit; give one of them. Cents may have fractions, down to a millionth.
        per: what the limit is for: each ``"turn"``, each ``"session"``, each ``"agent"``, on all nodes that run one of
            its name; or a ``"team"``: all who declare a budget of this name share it.

    Attributes:
        terms: the limit.

    Raises:
        ConfigurationError: not one limit, or one that is no amount.
        SubjectError: a name that is not allowed.
    """

    __slots__ = ("name", "terms")

    def __init__(
        self,
        name: str,
        *,
        cents: float | Decimal | None = None,
        tokens: int | None = None,
        calls: int | None = None,
        per: Per = "agent",
    ) -> None:
        self.name = check_name(name, "budget")
        limits: dict[Unit, float | Decimal | None] = {"cents": cents, "tokens": tokens, "calls": calls}
        given: list[tuple[Unit, float | Decimal]] = [(u, limit) for u, limit in limits.items() if limit is not None]
        if len(given) != 1:
            raise ConfigurationError(f"Budget({name!r}): give one limit: cents=, tokens= or calls=")
        if per not in get_args(Per):
            raise ConfigurationError(
                f"Budget({name!r}): per={per!r}: write one of {', '.join(map(repr, get_args(Per)))}"
            )
        unit, limit = given[0]
        self.terms = Terms(unit, _whole(limit, 10**6 if unit == "cents" else 1, f"Budget({name!r}): {unit}"), per)

    def __repr__(self) -> str:
        return f"Budget({self.name!r}, {self.terms.unit}={amount(self.terms.limit, self.terms.unit)})"


def _whole(limit: float | Decimal, parts: int, what: str) -> int:
    try:
        found = Decimal(str(limit)) * parts  # by its text: 0.1 is a tenth
        whole = int(found)
    except (ArithmeticError, ValueError):
        whole, found = -1, Decimal()
    if whole != found or not 0 <= whole <= LARGEST:
        smallest = "millionths of a cent" if parts > 1 else "a whole number"
        raise ConfigurationError(f"{what}={limit!r}: write {smallest}, from 0 to {LARGEST // parts}")
    return whole


def cost(unit: Unit, usage: Usage, price: Price | None, name: str) -> int:
    """What a call costs, rounded up to a millionth of a cent.

    Raises:
        ConfigurationError: the budget `name` is in cents, and the model has no price, or one that is no amount.
    """
    asked, answered = (min(max(0, tokens), MOST_TOKENS) for tokens in (usage.asked, usage.answered))
    if unit == "calls":
        return 1
    if unit == "tokens":
        return asked + answered
    if price is None:
        raise ConfigurationError(
            f"budget {name!r} is in cents, and the model has no price: write Model(..., price=(250, 1000)), in cents"
            " for a million tokens of the question, and of the answer"
        )
    try:
        (cents, parts), (more, of) = (Decimal(str(each)).as_integer_ratio() for each in price)
    except (ArithmeticError, ValueError, TypeError):
        raise ConfigurationError(f"price={price!r}: write two amounts of cents") from None
    if cents < 0 or more < 0:
        raise ConfigurationError(f"price={price!r}: write amounts from 0")
    return -(-(asked * cents * of + answered * more * parts) // (parts * of))


def amount(value: int, unit: Unit) -> str:
    """An amount as people write it, exactly: ``0.5`` for half a cent."""
    return f"{Decimal(value).scaleb(-6).normalize():f}" if unit == "cents" else str(value)


@dataclass(frozen=True, slots=True)
class Hold:
    """The share that one process has of an account.

    Attributes:
        id: tells the shares of a process apart.
        node, epoch: the process.
        settled: what it has ever spent, as far as `Account.spent` has it.
        reserved: what it may spend beyond that.
    """

    id: str
    node: str
    epoch: int
    settled: int = 0
    reserved: int = 0


@dataclass(frozen=True, slots=True)
class Account:
    """What was spent of a budget, by one turn, session, agent or team; and who holds how much of the rest.

    Attributes:
        unit: of all amounts.
        scope: the session's name, or the turn: mostly the id of a message, see `Payment`.
        limit: as the process has it that wrote this last.
        spent: by all processes, as far as they have settled it.
        warned: the greatest limit of which a warning was published.
        holds: the shares.
    """

    unit: Unit
    scope: str = ""
    limit: int = 0
    spent: int = 0
    warned: int = 0
    holds: tuple[Hold, ...] = ()

    @property
    def reserved(self) -> int:
        """By all processes."""
        return sum(hold.reserved for hold in self.holds)


@dataclass(frozen=True, slots=True)
class Change:
    """What the keeper of a budget is asked to store.

    Attributes:
        payment: as it came with the message. The keeper is who is asked.
        session: the session's name, for a budget of sessions.
        revision: of the account that is replaced; 0: there is none.
        account: replaces it.
    """

    payment: Payment
    session: str
    revision: int
    account: bytes


@dataclass(frozen=True, slots=True)
class Place:
    """Where an account is kept.

    Attributes:
        owner: the agent or node that has declared the budget; the budget's name where a team shares it.
        name: the budget's.
        key: the account's.
        scope: the session's name, or the turn, as `Account` has it.
        ttl_s: seconds after its last change at which it is dropped; None for never.
    """

    owner: str
    name: str
    key: str
    scope: str = ""
    ttl_s: float | None = None


def terms_key(owner: str, name: str) -> str:
    """The key of a budget's terms."""
    return f"{owner}.{PLACE}.{name}"


def place_of(owner: str, name: str, per: Per, *, session: str, turn: str) -> Place:
    """The account that a call pays from."""
    if per == "team":
        return Place(name, name, f"{terms_key(name, name)}.team")
    if per == "agent":
        return Place(owner, name, f"{terms_key(owner, name)}.agent")
    scope, ttl_s = (session, SESSION_S) if per == "session" else (turn, TURN_S)
    digest = sha256(scope.encode()).hexdigest()[:40]
    return Place(owner, name, f"{terms_key(owner, name)}.{per}.{digest}", scope, ttl_s)
