"""The model that the detectors share: profiles of the parts of a window, which add up to the next window's reference.

A part's profile holds how many of its records fell into each leaf, and the range of each channel. An agent that has the
profiles of all parts of window w has reference w, which is identical everywhere. Records of window w + 1 are scored
against that reference. A score therefore depends only on the data, and not on the detector, the number of detectors or
the timing. The first window is a single part, because the scaling is not known yet, and its records score 0.

A `ProfileCollector` holds only the reference of the newest complete window, and the parts of the next window.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

import numpy as np

from agentbus import Agent, Context, Refused, on, rpc

from ._half_space_trees import LEAVES, TREES, Counts, HalfSpaceForest, Paths, Ranges, masses
from .v1.shuttle_pb2 import Batch, Profile, Reference, ReferenceRequest

PARTS = 4
"""The number of batches in a window, which is how many detectors can work at once."""


@dataclass(frozen=True, slots=True)
class WindowReference:
    """The masses of a complete window, and the ranges of all windows so far."""

    window: int
    leaves: Counts
    masses: Counts
    ranges: Ranges


class ProfileCollector:
    """Collects the profiles of one window after another."""

    def __init__(self) -> None:
        self.learned: WindowReference | None = None
        self._parts: dict[int, Profile] = {}
        self._complete = asyncio.Event()

    @property
    def window(self) -> int:
        """The newest complete window, -1 before the first."""
        return -1 if self.learned is None else self.learned.window

    @property
    def parts(self) -> frozenset[int]:
        """The parts of the next window that are known."""
        return frozenset(self._parts)

    def add(self, profile: Profile) -> bool:
        """Record a part of the next window, and ignore any other profile. Return whether the window is now complete."""
        if profile.window != self.window + 1:
            return False
        self._parts[profile.part] = profile
        if len(self._parts) < profile.parts:
            return False
        parts = list(self._parts.values())
        ranges = [Ranges(np.array(part.low), np.array(part.high)) for part in parts]
        for each in ranges[1:]:
            ranges[0] |= each
        if self.learned is not None:
            ranges[0] |= self.learned.ranges
        leaves = sum((read_leaves(part.leaves, "<u2") for part in parts), np.zeros((TREES, LEAVES), dtype=np.int64))
        self.turn_to(WindowReference(profile.window, leaves, masses(leaves), ranges[0]))
        return True

    def turn_to(self, learned: WindowReference) -> None:
        """Adopt the reference of a completed window, and wake the waiting tasks."""
        self.learned = learned
        self._parts = {}
        self._complete.set()
        self._complete = asyncio.Event()

    async def wait(self, window: int, timeout_s: float) -> bool:
        """Wait up to `timeout_s` seconds for a window to be complete, and return whether it is."""
        try:
            async with asyncio.timeout(timeout_s):
                while self.window < window:
                    await self._complete.wait()
        except TimeoutError:
            return False
        return True


def profile_of(batch: Batch, forest: HalfSpaceForest, paths: Paths, ranges: Ranges) -> Profile:
    """The profile of a batch whose records took these paths."""
    return Profile(
        window=batch.window,
        part=batch.part,
        parts=batch.parts,
        leaves=forest.count(paths).astype("<u2").tobytes(),
        low=ranges.low,
        high=ranges.high,
    )


def read_leaves(data: bytes, kind: str) -> Counts:
    """The leaves' counts, one row a tree. Raises `ValueError` for any other size."""
    return np.frombuffer(data, dtype=kind).reshape(TREES, LEAVES).astype(np.int64)


class ReferenceKeeper(Agent):
    """The base class of the feeder and the detectors, which collects profiles and serves the reference.

    Profiles are not durable, so an agent misses them while it is disconnected. `catch_up` closes that gap.
    """

    def __init__(self) -> None:
        self.book = ProfileCollector()

    @on(Profile)
    async def hear(self, profile: Profile, ctx: Context) -> None:
        """Add a profile from any detector, including this agent."""
        self.book.add(profile)

    @rpc(ReferenceRequest, Reference)
    async def tell(self, request: ReferenceRequest, ctx: Context) -> Reference:
        """Return the newest reference, if it belongs to the requested window."""
        learned = self.book.learned
        if learned is None or learned.window != request.window:
            raise Refused(f"the newest known window is {self.book.window}")
        return Reference(
            window=learned.window,
            leaves=learned.leaves.astype("<u4").tobytes(),
            low=learned.ranges.low,
            high=learned.ranges.high,
        )

    async def catch_up(self, window: int, ctx: Context) -> bool:
        """Ask all other agents for a window's reference, and return whether it is now known."""
        answers = await ctx.gather(ReferenceKeeper.tell, ReferenceRequest(window=window), timeout_s=1.0, at_most=1)
        for answer in answers:
            reference = answer.message
            if reference.window > self.book.window:
                leaves = read_leaves(reference.leaves, "<u4")
                ranges = Ranges(np.array(reference.low), np.array(reference.high))
                self.book.turn_to(WindowReference(reference.window, leaves, masses(leaves), ranges))
        return self.book.window >= window
