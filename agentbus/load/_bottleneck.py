"""What held a load test back: the generator, the agents, the broker, or nothing. Pure.

A generator that can't keep its schedule measures itself. It is told from the signs: the schedule fell behind, or was
late, while the generator's processor was full or its event loop slow. A generator that was behind because it had to
wait, for the wire or for answers, was held back by what it tests.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

FULL = 0.9
"""A process that uses that much of a processor has none to spare."""
SLOW_LOOP_S = 0.02
"""An event loop this late, at the 99th percentile, delays what is measured."""
LATE_S = 0.01
"""A schedule this late, at the 99th percentile, is not kept."""
KEPT = 0.99
"""The share of the schedule that must have been sent."""
WAITING = 0.2
"""The share of the time that makes waiting the reason for being behind."""
CAUSE = 0.5
"""What takes so much of a latency is what makes it long: the broker's round trip, or the generator's lateness."""
GROWN = 3.0
"""If the latencies at the end are so many times those at the begin, messages wait in a queue that grows."""
GROWN_S = 0.05
"""Shorter ones are no queue, but chance."""
OPEN = 0.1
"""If the test ended while so large a share of the messages had no answer, nothing can be said of a queue."""
FEW = 0.01
"""So small a share of the requests may stay without an answer for another reason than too much work."""
REFUSALS = frozenset({"Busy", "DeadlineExceeded"})
"""Errors of agents that have too much to do."""
LINK = frozenset({"NotConnected", "StorageFailed", "StorageFull"})
"""Errors of a broker that is away, or has no room."""
MORE = "The agents were the limit: start more of them, or make them quicker."

Who = Literal["nothing", "generator", "agents", "server"]


@dataclass(frozen=True, slots=True, kw_only=True)
class GeneratorStrain:
    """How hard one generator worked.

    Attributes:
        processor: share of one processor.
        loop_lag_s, send_lag_s: 99th percentiles; how late the event loop, and how late messages were sent.
        waited_s: of `took_s`, spent waiting for the wire or for answers.
    """

    processor: float
    loop_lag_s: float
    send_lag_s: float
    waited_s: float
    took_s: float

    @property
    def full(self) -> bool:
        """Whether it had no time to spare: of its own, or because the machine gave it none."""
        return self.processor >= FULL or self.loop_lag_s >= SLOW_LOOP_S

    @property
    def waiting(self) -> bool:
        """Whether it spent much of its time waiting."""
        return self.waited_s >= WAITING * self.took_s


@dataclass(frozen=True, slots=True)
class Limit:
    """What held the test back, and the signs of it."""

    who: Who
    text: str


def behind(due: int, sent: int, generators: Sequence[GeneratorStrain]) -> bool:
    """Whether the schedule was not kept."""
    return sent < KEPT * due or max(one.send_lag_s for one in generators) > LATE_S


def is_generator(generators: Sequence[GeneratorStrain], *, scheduled: bool) -> bool:
    """Whether generators that were behind, or had no schedule, were the limit themselves."""
    return not any(one.waiting for one in generators) and (scheduled or any(one.full for one in generators))


def signs_of(due: int, sent: int, generators: Sequence[GeneratorStrain]) -> str:
    """What the generators noticed of themselves; of several, the greatest figures."""
    return (
        f"sent {sent} of {due} due, 1% of them {max(one.send_lag_s for one in generators) * 1e3:.1f} ms late or more; "
        f"the generator used {max(one.processor for one in generators):.0%} of a processor, its event loop was "
        f"{max(one.loop_lag_s for one in generators) * 1e3:.1f} ms late (p99), and it waited "
        f"{max(one.waited_s for one in generators):.1f} s for messages under way"
    )


@dataclass(frozen=True, slots=True)
class Backlog:
    """The agents at the end of a test of events.

    Attributes:
        waiting: the events that waited for them.
        behind_s: the seconds that they need for these.
        gone: whether some of them told nothing any more, while events were missing.
    """

    waiting: int = 0
    behind_s: float = 0.0
    gone: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Signs:
    """What a generator has noticed of agents that it does not host.

    Attributes:
        scheduled: whether there was a rate.
        due, sent, failures: messages; `open`: those without an end when the test was ended.
        generator: how hard it worked.
        latency_s: the latency that is judged. At the same percentile, `late_s` is how late messages were sent (without
            a schedule: how late the event loop was), and `broker_s` the broker's round trip.
        limit_s: the latency that is allowed; None: any.
        dropped: messages that full mailboxes gave up.
        quarters_s: median latencies of the first and of the last quarter of the time.
        events: None in a test of requests.
    """

    scheduled: bool
    due: int
    sent: int
    failures: Mapping[str, int]
    generator: GeneratorStrain
    latency_s: float
    late_s: float
    broker_s: float
    limit_s: float | None = None
    open: int = 0
    dropped: int = 0
    quarters_s: tuple[float, float] = (0.0, 0.0)
    events: Backlog | None = None

    @property
    def fell_behind(self) -> bool:
        """Whether the agents took events more slowly than they were sent."""
        if self.events is None:
            return False
        if self.limit_s is not None and self.events.behind_s > self.limit_s:
            return True
        return self.events.behind_s > GROWN_S and self.events.waiting > OPEN * self.sent

    @property
    def held_up(self) -> bool:
        """Whether the generator was the limit itself: it sent too little, or so late that it explains the latency."""
        one = self.generator
        if not self.scheduled:
            return one.processor >= FULL or self.late_s > CAUSE * self.latency_s
        late = behind(self.due, self.sent, [one]) and is_generator([one], scheduled=True)
        return late and (self.sent < KEPT * self.due or self.late_s >= CAUSE * self.latency_s)

    @property
    def grown(self) -> bool:
        """Whether messages waited longer and longer."""
        first_s, last_s = self.quarters_s
        return self.scheduled and last_s > max(GROWN_S, GROWN * first_s)


def judge(signs: Signs) -> Limit:
    """Says what held a test of such agents back."""
    one = signs.generator
    held = not signs.scheduled or signs.sent < KEPT * signs.due or one.waiting
    told = f"{signs_of(signs.due, signs.sent, [one])}; the broker's round trip took {signs.broker_s * 1e3:.1f} ms"
    refused = sum(signs.failures.get(kind, 0) for kind in REFUSALS)
    away = sum(signs.failures.get(kind, 0) for kind in LINK)
    slow = signs.limit_s is not None and signs.latency_s > signs.limit_s
    gone = signs.failures.get("NoResponders", 0)
    if away > gone + refused:
        return Limit("server", f"The broker was the limit: {away} messages found it away or without room. ({told})")
    if gone:
        return Limit("agents", f"The agents were the limit: {gone} messages found none of them there. ({told})")
    if signs.events is not None and signs.events.gone:
        return Limit("agents", f"The agents were the limit: some were gone at the end. ({told})")
    if signs.events is not None and signs.fell_behind:
        told = f"{signs.events.waiting:,} events waited at the end; {told}"
        return Limit("agents", f"{MORE} ({told})")
    if signs.held_up:
        own = one.processor >= FULL
        remedy = "start the command several times, each with a part of the rate" if own else "free its machine of work"
        sent_all = signs.scheduled and signs.sent >= KEPT * signs.due
        what = "sent late, which is much of the latency" if sent_all else "was the limit"
        return Limit("generator", f"The generator {what}: {remedy}. ({told})")
    lost = signs.failures.get("DeadlineExceeded", 0)
    few = refused == lost <= FEW * signs.sent
    if few and not (held or slow or signs.dropped or signs.grown):
        if lost:
            text = f"The schedule was kept, but {lost:,} of the requests got no answer in time"
            return Limit("nothing", f"{text}: a node may have ended, or some messages take long. ({told})")
        if signs.open > OPEN * signs.sent:
            text = f"Too early to say: {signs.open:,} messages had no answer yet"
            return Limit("nothing", f"{text}. If they became more each second, the agents were the limit. ({told})")
        if behind(signs.due, signs.sent, [one]):
            text = "All was sent, but some of it late, which counts in the latencies since it was due"
            return Limit("nothing", f"{text}: free the generator's machine of work. ({told})")
        whose = "agents" if signs.events is None else "broker"
        return Limit("nothing", f"The schedule was kept: the latencies are those of the {whose}. ({told})")
    if signs.broker_s >= CAUSE * signs.latency_s and not refused and not signs.dropped:
        return Limit("server", f"The broker was the limit: its round trip is most of the latency. ({told})")
    if signs.grown:
        first_s, last_s = signs.quarters_s
        told = f"latencies grew from {first_s * 1e3:.0f} to {last_s * 1e3:.0f} ms (medians); {told}"
    return Limit("agents", f"{MORE} ({told})")
