"""Lets the concurrent writes of a transport to one stream share their syncs (group commit).

A server that syncs each write stores only as many messages per second as its disk can sync. It needs only four syncs
for an atomic batch of any size. Writes that arrive together are therefore sent as one batch, if `WriteCosts` has
measured that this is faster. Callers do not notice, because a group replaces only *one attempt* of each write:

* If the server stores the group, each write gets the acknowledgement that it would have received alone.
* A duplicate, a wrong condition, a missing permission or a full stream makes the server refuse the whole group without
  naming the cause. The writes are then sent individually, and each gets its own answer. The same happens if the group
  is not answered in time. Message ids prevent a write from being stored twice.
* If the connection is lost, each attempt ends as it would have alone, and its writer retries it.

Opening a batch takes half of the server's time for that batch, and needs only the first message. While further
writes are expected, the first write therefore opens the batch at once, and the group takes all writes that arrive until
the server reports that it is open. The writers thus compute while the disk works, and no timer has to guess their pace.

Invariants:

* Writes reach the stream in the order of their submission. Later writes wait until a group has been stored or resent.
* At most one group is open, which leaves the stream's limit of 50 open batches to other writers.
* A write does not wait for others unless enough writes for a group are in progress, or have just been stored.
* Only writes that fit into the upload window are grouped, so a slow line keeps the priorities of `UploadQueue`.

Clusters and nats-server 2.14 sync a batch no less often than single messages, so their writes are not grouped.

Reference: DeWitt et al., "Implementation Techniques for Main Memory Database Systems" (1984); NATS ADR-50.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from contextlib import suppress
from itertools import takewhile
from time import perf_counter  # The clock of uvloop has only milliseconds.

from ..._concurrency._tasks import cancel
from ...errors import AgentBusError
from ._jetstream_api_requests import ApiInbox, ApiOutcome, ApiReply, JetStreamTransport
from ._write_costs import NEVER, WriteCosts
from ._write_group import GroupableWrite, WriteGroup

ANSWER_S = 1.0
"""Seconds after which the writes of an unanswered group are sent individually."""
LONGEST_GATHERING_S = 0.05
"""The longest time for which writes wait for more writes."""
DIRECT_SHARE = 8
"""Once the unanswered writes weigh an eighth of a group, further writes wait for the end of the loop iteration."""

_STORED = re.compile(rb'\{"stream":"([^"\\]+)",(?: ?"domain":"[^"\\]*",)? ?"seq":(\d+),"batch":"[^"]*","count":(\d+)\}')


class WriteGrouper:
    """Sends the writes of one transport to one stream, individually or in groups. Implements `WriteScheduler`.

    Attributes:
        costs: The measurements that decide when a group pays.
        groups: The number of groups that the server has stored.
    """

    def __init__(self, wire: JetStreamTransport, inbox: ApiInbox, *, drops_old: bool) -> None:
        self.costs = WriteCosts()
        self.groups = 0
        self._loop = asyncio.get_running_loop()
        self._wire = wire
        self._inbox = inbox
        self._drops_old = drops_old
        self._held: list[GroupableWrite] = []  # the writes that have not been sent
        self._held_weight = 0
        self._alone: set[GroupableWrite] = set()  # the unanswered writes that were sent individually
        self._alone_weight = 0
        self._timed: tuple[GroupableWrite, float, int] | None = None  # one of those, its start, and the weight then
        self._is_timed_final = False  # whether an answer has arrived since, which ends a wave of writes
        self._opened: WriteGroup | None = None  # the group that the first held write has opened
        self._group: WriteGroup | None = None  # the complete group that the held writes wait for
        self._started_s: float | None = None  # when either group was started, unless it is behind other writes
        self._reply = ""  # the reply subject of the latest group
        self._expected: tuple[int, int] | None = None  # the number and the weight of the writes for the next group
        self._timer: asyncio.TimerHandle | None = None  # ends the wait for the group, or for more writes
        self._is_check_due = False

    @property
    def is_grouping(self) -> bool:
        """Whether the next write will probably join a group."""
        return self._timer is not None and self.costs.fewest < NEVER

    def submit(self, write: GroupableWrite) -> None:
        """Send a write now or soon. The caller must call `end` when the attempt has ended."""
        fewest = self.costs.fewest
        is_light = write.weight < fewest and self._alone_weight * DIRECT_SHARE < fewest
        if is_light and not self._held and self._timer is None:
            self._send_alone(write)
            return
        self._held.append(write)
        self._held_weight += write.weight
        if not self._is_check_due:
            self._is_check_due = True
            self._loop.call_soon(self._check)

    def end(self, write: GroupableWrite, *, answered: bool) -> None:
        """Record that an attempt has ended, with or without an answer of the stream."""
        if write not in self._alone:
            return
        self._alone.remove(write)
        self._alone_weight -= write.weight
        self._is_timed_final = True
        if self._timed is None or self._timed[0] is not write:
            return
        _, sent_s, weight = self._timed
        self._timed = None
        link = self._wire._current_link()  # pyright: ignore[reportPrivateUsage]
        if answered and link is not None and link.rtt_s and self._wire.shares_syncs:
            now = perf_counter()
            self.costs.time_singles(now, now - sent_s, weight, link.rtt_s)

    def send_all(self) -> None:
        """Send every waiting write now, because the transport is closing and will not wait for a group's answer."""
        self.costs.reset()
        if self._group is not None:
            self._send_again(self._group, is_open=False)
        self._abandon_opened()

    def lose(self) -> None:
        """Forget all writes and measurements, because the connection has ended. The attempts end elsewhere."""
        self._stop_waiting()
        self._inbox.forget(self._reply)
        self._hold([])
        self.costs.reset()

    def _check(self) -> None:
        """Decide whether the held writes are sent now, or wait for more."""
        self._is_check_due = False
        if self._group is not None:
            return
        count, weight = len(self._held), self._held_weight
        if self._expected is None and 0 < weight < self.costs.fewest:
            # The server is busy with earlier writes anyway, and their writers may write again.
            self._expected = count + len(self._alone), weight + self._alone_weight
        expected_count, expected_weight = self._expected or (0, 0)
        is_complete = count >= expected_count or weight >= expected_weight
        if self._opened is not None:
            if is_complete:
                self._commit(self._opened)
        elif is_complete or expected_weight < self.costs.fewest or (count and not self._open()):
            self._send_held()

    def _open(self) -> bool:
        """Open a batch with the first held write. Return False if nothing was sent."""
        group, first = WriteGroup(drops_old=self._drops_old), self._held[0]
        if not first.is_open() or not self._fits(self._held) or not group.add(first):
            return False
        self._start_timing()
        self._listen(lambda _: self._commit(group))  # After a refusal, the server also refuses the commit.
        try:
            opening = group.opening(self._reply)
            self._wire.expect_denial(opening[0], self._reply)
            self._wire.ask([opening])
        except AgentBusError:
            return False
        self._opened = group
        self._set_timer(LONGEST_GATHERING_S, self._commit, group)
        return True

    def _commit(self, group: WriteGroup) -> None:
        """Complete the opened group with the held writes."""
        if group is not self._opened:
            return
        held = [write for write in self._held if write.is_open()]
        if held[:1] == self._held[:1] and self._fits(held):
            rest = held[1 + len(list(takewhile(group.add, held[1:]))) :]
            if rest and group.weight < self.costs.fewest:  # The writes depend on each other.
                self.costs.refuse_group(perf_counter())
            elif len(group) > 1 and self._send_group(group):
                self._hold(rest)
                return
        self._abandon_opened()

    def _abandon_opened(self) -> None:
        if self._opened is not None:
            self._cancel(self._opened)
        self._send_held()

    def _cancel(self, group: WriteGroup) -> None:
        """Abort a batch. Left open, it would count against the stream's limit of open batches for 10 s."""
        with suppress(AgentBusError):
            self._wire.send(*group.cancellation())

    def _fits(self, writes: list[GroupableWrite]) -> bool:
        return sum([write.size for write in writes]) <= self._inbox.uploads.room

    def _hold(self, writes: list[GroupableWrite]) -> None:
        self._held = writes
        self._held_weight = sum([write.weight for write in writes])

    def _listen(self, receiver: Callable[[ApiReply], None]) -> None:
        self._inbox.forget(self._reply)
        self._reply = self._inbox.listen(receiver)

    def _set_timer[*A](self, delay_s: float, callback: Callable[[*A], None], *arguments: *A) -> None:
        cancel(self._timer)
        self._timer = self._loop.call_later(delay_s, callback, *arguments)

    def _start_timing(self) -> None:
        self._started_s = None if self._alone else perf_counter()

    def _stop_waiting(self) -> None:
        cancel(self._timer)
        self._timer = None
        self._opened = None
        self._group = None
        self._expected = None

    def _send_held(self) -> None:
        """Send the held writes up to the end of the first group that pays."""
        self._stop_waiting()
        held = [write for write in self._held if write.is_open()]
        may_group = self._held_weight >= self.costs.fewest and self._fits(held)
        sent = 0
        while sent < len(held) and self._group is None:
            sent += self._send_first(held[sent:]) if may_group else self._send_each(held)
        self._hold(held[sent:])

    def _send_first(self, writes: list[GroupableWrite]) -> int:
        """Send the first writes that fit into one group, as a group if that pays. Return their number."""
        group = WriteGroup(drops_old=self._drops_old)
        joined = list(takewhile(group.add, writes))
        self._start_timing()
        if group.weight >= self.costs.fewest and self._send_group(group):
            return len(joined)
        return self._send_each(joined or writes[:1])

    def _send_each(self, writes: list[GroupableWrite]) -> int:
        for write in writes:
            self._send_alone(write)
        return len(writes)

    def _send_alone(self, write: GroupableWrite) -> None:
        self._alone.add(write)
        self._alone_weight += write.weight
        if self._timed is None or not self._is_timed_final:  # The last write of a wave shows the time for all of it.
            self._timed = (write, perf_counter(), self._alone_weight)
            self._is_timed_final = False
        write.send_alone()

    def _send_group(self, group: WriteGroup) -> bool:
        """Return False if nothing was sent, for example because one message is too large."""
        self._listen(lambda answer: self._receive(group, answer))
        try:
            self._wire.expect_denial(group.last_subject, self._reply)
            self._wire.ask(group.questions(self._reply))
        except AgentBusError:
            return False
        self._inbox.uploads.sent(group.size)
        self._opened = None
        self._group = group
        self._set_timer(ANSWER_S, self._give_up, group)
        return True

    def _receive(self, group: WriteGroup, answer: ApiReply) -> None:
        """Handle the answer to a group. A late acknowledgement still precedes the answers to the resent writes."""
        now = perf_counter()
        stored = _STORED.fullmatch(answer.body)
        if stored is not None and int(stored[3]) == len(group):
            self.groups += 1
            stream, before = stored[1].decode(), int(stored[2]) - len(group)
            for write, end in group.writes:
                write.set_stored(stream, before + end)
            if group is self._group:
                self.costs.time_group(now, None if self._started_s is None else now - self._started_s, group.weight)
                self._expect_writers(group)
        elif group is self._group:
            self.costs.refuse_group(now)
            self._send_again(group, is_open=answer.outcome is ApiOutcome.DENIED)

    def _expect_writers(self, group: WriteGroup) -> None:
        """Prepare the next group, because the writers of a stored group may write again."""
        self._group = None
        self._expected = len(self._held) + len(group.writes), self._held_weight + group.weight
        self._set_timer(min(self.costs.group_s, LONGEST_GATHERING_S), self._send_held)
        self._check()

    def _give_up(self, group: WriteGroup) -> None:
        self.costs.reset()
        self._send_again(group, is_open=True)

    def _send_again(self, group: WriteGroup, *, is_open: bool) -> None:
        """Send the writes of a group individually, before any later write."""
        if is_open:
            self._cancel(group)
        self._send_each([write for write, _ in group.writes if write.is_open()])
        self._send_held()
