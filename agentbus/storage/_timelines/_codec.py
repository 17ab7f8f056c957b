"""Encodes what a journal stores only for timelines."""

from __future__ import annotations

from collections.abc import Collection

from ...wire.v1.timelines_pb2 import OutcomeWinners


def with_winners(outcome: bytes, winners: Collection[str]) -> bytes:
    """Add the winners of a step's jobs to its outcome."""
    return outcome + OutcomeWinners(winners=winners).SerializeToString() if winners else outcome


def winners_in(outcome: bytes) -> tuple[str, ...]:
    """Return the winners that `with_winners` has added."""
    return tuple(OutcomeWinners.FromString(outcome).winners)
