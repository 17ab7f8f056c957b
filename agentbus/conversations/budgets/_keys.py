"""The keys of budgets: below the name of their owner, where only nodes that are enrolled for it may write."""

from __future__ import annotations

from dataclasses import dataclass
from hashlib import sha256

from ._model import Per

PLACE = "budgets"
TURN_S = 86400.0
"""Seconds after its last change for which the account of a turn is kept: a day."""
SESSION_S = 30 * 86400.0
"""The same for a session, as for its history."""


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
