"""Find out which learners of a federation are online, by a repeated roll call."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping
from math import inf
from typing import TYPE_CHECKING, Self

from .._concurrency._tasks import cancel_and_wait, spawn, wait_for_event
from .._lowlevel import full_name
from ..errors import AgentBusError, Closed, TooFewReplies
from ._codec import LearnerHere, LearnersQuery
from ._model import DIED, DUPLICATE_NAME, LATE

if TYPE_CHECKING:
    from ..runtime._node import Node

FIRST_S = 0.25
"""Seconds for which the first roll call collects replies. It is short, so that a run starts soon."""
CALL_S = 1.0
"""Seconds for which later roll calls collect replies. Many learners on a busy machine need longer."""
LONG_CALL_S = 2.5
"""Seconds for which the first long roll call collects replies. Each further one takes twice as long."""
LONGEST_CALL_S = 40.0
"""The limit of a long roll call, in seconds, and thereby of a learner's round-trip time."""
PAUSE_S = 0.25
"""Seconds between two roll calls."""
RETURN_S = 5.0
"""Seconds for which a round waits for missing learners after the broker has returned. Nodes reconnect within 2 s."""


class LearnerDiscovery:
    """Tracks the learners of a federation by repeating a roll call while its ``async with`` block runs.

    Short roll calls find most learners quickly. Long roll calls run at the same time, and collect the replies of
    distant learners, which arrive after a short call has ended.

    Args:
        node: sends the roll calls.
        federation: the name of the federation.
        thorough: whether the first request waits for distant learners. Otherwise, the quickest learners could decide a
            round.
        known: the learners that an earlier search has found. A thorough search ends as soon as they have all replied.

    Attributes:
        names: the learners that are online.
        announcements: each learner's last reply, including those of learners that have left.
        keys: the public key of each learner; empty in a realm without identities.
        duplicates: the names under which several learners have replied to one roll call.
        has_trained: whether a round has been attempted. The coordinator sets it.
        no_link_s: when the broker was last unreachable.
        idle: is called for each learner that was idle at the last two roll calls, with the time of the earlier call.
    """

    def __init__(self, node: Node, federation: str, *, thorough: bool = False, known: Collection[str] = ()) -> None:
        self._thorough = thorough  # It is reset when the first wait has ended.
        self._known = frozenset(known)
        self._node = node
        self._federation = federation
        self._changed_s = 0.0
        self._calls = 0  # the number of short roll calls that have ended
        self._long_calls = 0
        self._near: set[str] = set()  # the learners that have replied to a short call during the current long call
        self._called = asyncio.Event()
        self._idle_s: dict[str, float] = {}  # the learners that did not compute at the last call, with its time
        self._answered: set[str] = set()  # the learners that replied to the last call
        self._late: set[str] = set()  # the learners that were late when they were last asked
        self._connections = node.connections
        self.names: set[str] = set()
        self.announcements: dict[str, LearnerHere] = {}
        self.keys: dict[str, bytes] = {}
        self.duplicates: set[str] = set()
        self.has_trained = False
        self.no_link_s = -inf
        self.idle: Callable[[str, float], None] = lambda _, __: None

    async def __aenter__(self) -> Self:
        self._loop = asyncio.get_running_loop()
        name = f"federation {self._federation}: roll call"
        self._tasks = [spawn(calls, name, expected=Closed) for calls in (self._call(), self._call_distant())]
        for task in self._tasks:
            task.add_done_callback(lambda _: self._called.set())
        return self

    async def __aexit__(self, *_: object) -> None:
        await cancel_and_wait(*self._tasks)

    async def ready(self, enough: int | None, grace_s: float, deadline_s: float) -> list[str]:
        """Wait until `enough` learners are online, and return the sorted names of those that are `awake`.

        If `enough` is None, wait until at least one learner is online and no others are expected.

        Raises:
            TooFewReplies: too few learners were online after `deadline_s`.
            Closed: the node was stopped.
        """
        begun_s = self._loop.time()
        while True:
            self._check_link()
            begun_s = max(begun_s, self.no_link_s)
            now = self._loop.time()
            grace_left_s = self._grace_left_s(grace_s, now)
            settled = enough is not None or grace_left_s <= 0
            awake = self.awake
            returning = now < self.no_link_s + RETURN_S and bool(self.announcements.keys() - awake)
            searching = self._thorough and self._may_find_more()
            if (
                len(self.names) >= (enough or 1)
                and awake
                and ((settled and not returning and not searching) or now - begun_s >= deadline_s)
            ):
                self._thorough = False
                return awake
            for task in self._tasks:
                if task.done():
                    task.result()
            if now - begun_s >= deadline_s:
                there = ", ".join(awake) or "none"
                raise TooFewReplies(
                    f"federation {self._federation!r}: {len(awake)} of {enough or 1} learners joined in"
                    f" {deadline_s:.3g} s ({there}). "
                    f"Start the others, with federation = {self._federation!r} in their class"
                )
            self._called.clear()
            wait_s = PAUSE_S if settled or not self.names else grace_left_s
            await wait_for_event(self._called, wait_s)

    def _may_find_more(self) -> bool:
        """Return whether to wait for the current long roll call. An expected learner gets a second call."""
        if self._known - self.names or self._membership_lists_more():
            return self._long_calls < 2
        return not self._known and not self._long_calls

    def _membership_lists_more(self) -> bool:
        query = full_name(LearnersQuery)
        return any(query in peer.answers and peer.id.name not in self.keys for peer in self._node.peers.alive())

    def _grace_left_s(self, grace_s: float, now: float) -> float:
        """Return how long to wait for further learners, which is usually until none has joined for `grace_s`."""
        if self._calls == 1 and 0 < grace_s < PAUSE_S + CALL_S:
            if self._membership_lists_more():
                return CALL_S  # Membership lists a learner whose line is too slow for the short first call.
            if not self.has_trained:
                return 0.0  # No call can find a learner within this grace period, so the first round runs during it.
        return round(self._changed_s + grace_s - now, 6)  # A shorter wait may not advance the clock.

    @property
    def awake(self) -> list[str]:
        """The learners that are there, except for those that were late and have since missed a roll call."""
        return sorted(self.names - (self._late - self._answered))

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
        """Remove a learner that has died. It is added again if it answers a later roll call."""
        self.names.discard(name)

    def _find_duplicates(self, replies: Iterable[tuple[str, LearnerHere]]) -> None:
        """Update `duplicates`. A learner of another federation counts too, because it receives the same requests."""
        hosts: dict[str, set[tuple[str, int]]] = {}
        for name, here in replies:
            hosts.setdefault(name, set()).add((here.node, here.epoch))
        for name, found in hosts.items():
            if len(found) == 1:
                self.duplicates.discard(name)
            elif name not in self.duplicates:
                self.duplicates.add(name)
                nodes = sorted(node for node, _ in found)
                self._node.log.warning(DUPLICATE_NAME, federation=self._federation, learner=name, nodes=nodes)

    async def _roll_call(self, timeout_s: float, *, ignore: Collection[str] = ()) -> dict[str, LearnerHere]:
        """Return the replies of this federation's learners. Raises `AgentBusError` if the broker is unreachable."""
        found = await self._node.gather(LearnersQuery(federation=self._federation), LearnerHere, timeout_s=timeout_s)
        found = [each for each in found if each.sender not in ignore]
        ours = {each.sender: each.message for each in found if each.message.federation == self._federation}
        self.keys |= {each.sender: each.key for each in found}
        self._find_duplicates((each.sender, each.message) for each in found if each.sender in ours)
        return ours

    async def _call_distant(self) -> None:
        timeout_s = LONG_CALL_S
        while True:
            began_s = self._loop.time()
            self._near = set(self._answered)
            distant: dict[str, LearnerHere] = {}
            try:  # The short calls have newer replies from the learners that are near.
                distant = await self._roll_call(timeout_s, ignore=self._near)
            except Closed:
                raise
            except AgentBusError:
                pass  # The short calls record that the broker is unreachable.
            self.names.update(distant)
            self.announcements |= distant
            self._late -= distant.keys()
            if self._loop.time() - began_s > timeout_s / 2:  # A call ends at once if no learner has subscribed yet.
                self._long_calls += 1
                self._called.set()
                timeout_s = min(2 * timeout_s, LONGEST_CALL_S)
            else:
                await asyncio.sleep(PAUSE_S)

    async def _call(self) -> None:
        while True:
            ours: dict[str, LearnerHere] = {}
            now = self._loop.time()
            try:
                ours = await self._roll_call(CALL_S if self._calls else FIRST_S)
            except Closed:
                raise
            except AgentBusError:
                self.no_link_s = now
            if ours.keys() - self.names:
                self._changed_s = self._loop.time()
            self._check_link()
            before, self._idle_s = self._idle_s, {name: now for name, here in ours.items() if not here.works}
            for name in sorted(before.keys() & self._idle_s.keys()):
                self.idle(name, before[name])
            self._answered = set(ours)
            self._near |= self._answered
            self.names.update(ours)
            self.announcements |= ours
            self._called.set()
            self._calls += 1
            await asyncio.sleep(PAUSE_S)
