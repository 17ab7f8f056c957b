"""Tells which agents serve their node: as its view of the peers, its desk for approvals, or its watcher of senders."""

from __future__ import annotations

from functools import cache
from typing import TypeGuard, TypeVar

T = TypeVar("T")


def plays(agent: object, role: type[T]) -> TypeGuard[T]:
    """Whether an agent has the methods of a Protocol. `isinstance` says the same, but takes 20 us for it. Most agents
    lack even the first method."""
    return hasattr(agent, _first_method(role)) and isinstance(agent, role)


@cache
def _first_method(role: type) -> str:
    return next(name for name in vars(role) if not name.startswith("_"))
