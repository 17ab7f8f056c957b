"""Who may read a fetched copy: at most those whom every node allows that it is taken from. Pure."""

from __future__ import annotations

NOBODY = ("?",)
"""No agent and no role is called so."""


def common(some: tuple[str, ...], others: tuple[str, ...]) -> tuple[str, ...]:
    """The readers that are in both. Empty means every member of the realm, here as in a `Tree`."""
    if not some or not others:
        return some or others
    return tuple(name for name in some if name in others) or NOBODY
