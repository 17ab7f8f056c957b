"""Which learners of a federation are there."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Self

from ..errors import AgentBusError, Closed, TooFewReplies
from ._codec import LearnerHere, LearnersQuery
from ._model import DIED, LATE

if TYPE_CHECKING:
    from ..runtime._node import Node

FIRST_S = 0.25
"""Seconds for which answers to the first call are collected, so that a run begins soon."""
CALL_S = 1.0
"""The same for later calls: many learners on a busy machine need longer."""
PAUSE_S = 0.25
"""Seconds between two calls."""
RETURN_S = 5.0
"""Seconds for which a round waits for missing learners after the broker has returned. Nodes reconnect within 2 s."""


class LearnerDiscovery:
    """Calls the learners again and again, from `async with` to its end.

    Args:
        node: asks them.
        federation: the name of the federation.

    Attributes:
        names: those that are there.
        told: what each has said of itself; also those that have gone.
        keys: the public key of each one's identity; empty without identities.
        no_link_s: when there was no link to the broker, the last time.
        idle: hears of each learner that did not compute at the last two calls, with the time of the first call.
    """

    def __init__(self, node: Node, federation: str) -> None:
        self._node = node
        self._federation = federation
        self._changed_s = 0.0
        self._called = asyncio.Event()
        self._error: AgentBusError | None = None
        self._idle_s: dict[str, float] = {}  # the learners that did not compute at the last call, with its time
        self._answered: set[str] = set()  # the learners that replied to the last call
        self._late: set[str] = set()  # the learners that were late when they were last asked
        self._connections = node.connections
        self.names: set[str] = set()
        self.told: dict[str, LearnerHere] = {}
        self.keys: dict[str, bytes] = {}
        self.no_link_s = -inf
        self.idle: Callable[[str, float], None] = lambda _, __: None

    async def __aenter__(self) -> Self:
        self._loop = asyncio.get_running_loop()
        self._task = self._loop.create_task(self._call(), name=f"federation {self._federation}: roll call")
        return self

    async def __aexit__(self, *_: object) -> None:
        self._task.cancel()
        with suppress(asyncio.CancelledError):
            await self._task

    async def ready(self, enough: int | None, grace_s: float, deadline_s: float) -> list[str]:
        """Waits until `enough` are there; with None, until one is there and none has joined for `grace_s`. Returns
        the names of those that are awake, in order.

        Raises:
            TooFewReplies: they were not there after `deadline_s`.
            Closed: the node was stopped.
        """
        begun_s = self._loop.time()
        while True:
            self._check_link()
            begun_s = max(begun_s, self.no_link_s)
            now = self._loop.time()
            settled = enough is not None or now - self._changed_s >= grace_s
            returning = now < self.no_link_s + RETURN_S and bool(self.told.keys() - self.names)
            awake = self.awake
            if (
                len(self.names) >= (enough or 1)
                and awake
                and ((settled and not returning) or now - begun_s >= deadline_s)
            ):
                return awake
            if self._error is not None:
                raise self._error
            if now - begun_s >= deadline_s:
                there = ", ".join(awake) or "nobody"
                raise TooFewReplies(
                    f"federation {self._federation!r}: {len(awake)} of {enough or 1} learners came in"
                    f" {deadline_s:.3g} s: {there}: "
                    f"start them, with federation = {self._federation!r} in their class"
                )
            self._called.clear()
            wait_s = PAUSE_S if settled or not self.names else max(0.0, self._changed_s + grace_s - now)
            with suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    await self._called.wait()

    @property
    def awake(self) -> list[str]:
        """The learners that are there, except for those that were late and have since missed a roll call."""
        return sorted(self.names - (self._late - self._answered))

    @property
    def outdated(self) -> set[str]:
        """The learners that run version 0.1."""
        return {name for name, here in self.told.items() if not here.knows_layouts}

    def note(self, outcomes: Mapping[str, str]) -> None:
        """Record which learners have died or were late."""
        self._check_link()
        for name, outcome in outcomes.items():
            (self._late.add if outcome == LATE else self._late.discard)(name)
            if outcome == DIED:
                self.lose(name)

    def _check_link(self) -> None:
        """Notice a loss of the link that was too short for a roll call to fail."""
        if not self._node.transport.connected or self._connections != self._node.connections:
            self._connections, self.no_link_s = self._node.connections, self._loop.time()

    def lose(self, name: str) -> None:
        """A learner has died. If it answers again, it is back."""
        self.names.discard(name)

    async def _call(self) -> None:
        query, call_s = LearnersQuery(federation=self._federation), FIRST_S
        while True:
            ours: dict[str, LearnerHere] = {}
            now = self._loop.time()
            try:
                found = await self._node.gather(query, LearnerHere, timeout_s=call_s)
                ours = {each.sender: each.message for each in found if each.message.federation == self._federation}
                self.keys |= {each.sender: each.key for each in found}
            except Closed as error:
                self._error = error
                self._called.set()
                return
            except AgentBusError:
                self.no_link_s = now
            if ours.keys() - self.names:
                self._changed_s = self._loop.time()
            self._check_link()
            before, self._idle_s = self._idle_s, {name: now for name, here in ours.items() if not here.works}
            for name in sorted(before.keys() & self._idle_s.keys()):
                self.idle(name, before[name])
            self._answered = set(ours)
            self.names |= ours.keys()
            self.told |= ours
            self._called.set()
            call_s = CALL_S
            await asyncio.sleep(PAUSE_S)
