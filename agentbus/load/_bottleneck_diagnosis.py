"""Decide whether the generator, the agents or the broker limited a load test. This module does no I/O.

A generator that cannot keep its schedule measures only itself. That is the case if the schedule fell behind while the
generator's CPU was saturated or its event loop lagged. If the generator fell behind because it waited for the network
or for replies, the system under test was the bottleneck.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

FULL = 0.9
"""The share of one CPU core at which a process counts as saturated."""
SLOW_LOOP_S = 0.02
"""The p99 event loop lag that distorts the measurements."""
LATE_S = 0.01
"""The p99 send delay above which the schedule counts as missed."""
KEPT = 0.99
"""The share of the scheduled messages that must have been sent."""
WAITING = 0.2
"""The share of the time spent waiting above which waiting explains a missed schedule."""
CAUSE = 0.5
"""The share of a latency above which the broker's round trip or the send delay counts as its cause."""
GROWN = 3.0
"""The ratio of final to initial latency that indicates a growing queue."""
GROWN_S = 0.05
"""Latencies below this value are noise, and do not indicate a queue."""
OPEN = 0.1
"""The share of unanswered messages at the end of a test above which no conclusion is possible."""
KEPT_PACE = 0.95
"""The share of the send rate at which subscribers keep up, however long each event takes."""
FEW = 0.01
"""The share of requests that may time out without indicating overload."""
REFUSALS = frozenset({"Busy", "DeadlineExceeded"})
"""The errors that indicate overloaded agents."""
LINK = frozenset({"NotConnected", "StorageFailed", "StorageFull"})
"""The errors that indicate an unavailable or full broker."""
MORE = "The agents were the limit: start more of them, or make them faster."

Who = Literal["nothing", "generator", "agents", "server"]


@dataclass(frozen=True, slots=True, kw_only=True)
class GeneratorStrain:
    """The load on one generator.

    Attributes:
        processor: the used share of one CPU core.
        loop_lag_s, send_lag_s: the p99 event loop lag and the p99 send delay.
        waited_s: the part of `took_s` that was spent waiting for the network or for replies.
    """

    processor: float
    loop_lag_s: float
    send_lag_s: float
    waited_s: float
    took_s: float

    @property
    def full(self) -> bool:
        """Whether the generator was saturated, either by its own work or by other work on the machine."""
        return self.processor >= FULL or self.loop_lag_s >= SLOW_LOOP_S

    @property
    def waiting(self) -> bool:
        """Whether the generator spent much of its time waiting."""
        return self.waited_s >= WAITING * self.took_s


@dataclass(frozen=True, slots=True)
class Limit:
    """The bottleneck of a test, and an explanation with the evidence."""

    who: Who
    text: str


def behind(due: int, sent: int, generators: Sequence[GeneratorStrain]) -> bool:
    """Return whether the schedule was missed."""
    return sent < KEPT * due or max(one.send_lag_s for one in generators) > LATE_S


def is_generator(generators: Sequence[GeneratorStrain], *, scheduled: bool) -> bool:
    """Return whether generators that fell behind, or had no schedule, were the bottleneck themselves."""
    return not any(one.waiting for one in generators) and (scheduled or any(one.full for one in generators))


def signs_of(due: int, sent: int, generators: Sequence[GeneratorStrain]) -> str:
    """Describe the load on the generators. With several generators, the worst figures are used."""
    return (
        f"sent {sent} of {due} due, 1% of them {max(one.send_lag_s for one in generators) * 1e3:.1f} ms late or more; "
        f"the generator used {max(one.processor for one in generators):.0%} of a CPU core, its event loop was "
        f"{max(one.loop_lag_s for one in generators) * 1e3:.1f} ms late (p99), and it waited "
        f"{max(one.waited_s for one in generators):.1f} s for messages in flight"
    )


@dataclass(frozen=True, slots=True)
class EventBacklog:
    """The backlog of the agents at the end of an event test.

    Attributes:
        waiting: the number of events that were still waiting.
        behind_s: the seconds that the agents need to process them.
        gone: whether some agents stopped reporting while events were missing.
        pace: the rate of handling as a share of the rate of sending.
    """

    waiting: int = 0
    behind_s: float = 0.0
    gone: bool = False
    pace: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadSymptoms:
    """The observations from which the bottleneck of a test of remote agents is inferred.

    Attributes:
        scheduled: whether the test had a fixed rate.
        due, sent, failures: message counts. `open` counts the messages that were unfinished when the test ended.
        generator: the load on the generator.
        latency_s: the latency at the judged percentile. At the same percentile, `late_s` is the send delay (or the
            event loop lag if there is no schedule), and `broker_s` is the broker's round trip.
        limit_s: the allowed latency, or None if there is no limit.
        dropped: the number of messages that full mailboxes dropped.
        quarters_s: median latencies of the first and of the last quarter of the time.
        events: the backlog, or None in a test of requests.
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
    events: EventBacklog | None = None

    @property
    def fell_behind(self) -> bool:
        """Whether the agents processed events more slowly than they were sent."""
        if self.events is None:
            return False
        if self.limit_s is not None and self.events.behind_s > self.limit_s:
            return True
        return (
            self.events.pace < KEPT_PACE and self.events.behind_s > GROWN_S and self.events.waiting > OPEN * self.sent
        )

    @property
    def held_up(self) -> bool:
        """Whether the generator was the bottleneck, because it sent too few messages or its delay explains
        the latency.
        """
        one = self.generator
        if not self.scheduled:
            return one.processor >= FULL or self.late_s > CAUSE * self.latency_s
        late = behind(self.due, self.sent, [one]) and is_generator([one], scheduled=True)
        return late and (self.sent < KEPT * self.due or self.late_s >= CAUSE * self.latency_s)

    @property
    def grown(self) -> bool:
        """Whether the latencies kept growing."""
        first_s, last_s = self.quarters_s
        return self.scheduled and last_s > max(GROWN_S, GROWN * first_s)


def judge(signs: LoadSymptoms) -> Limit:
    """Identify the bottleneck of a test."""
    one = signs.generator
    held = not signs.scheduled or signs.sent < KEPT * signs.due or one.waiting
    evidence = f"{signs_of(signs.due, signs.sent, [one])}; the broker's round trip took {signs.broker_s * 1e3:.1f} ms"
    refused = sum(signs.failures.get(kind, 0) for kind in REFUSALS)
    away = sum(signs.failures.get(kind, 0) for kind in LINK)
    slow = signs.limit_s is not None and signs.latency_s > signs.limit_s
    gone = signs.failures.get("NoResponders", 0)
    if away > gone + refused:
        return Limit("server", f"The broker was the limit: {away} messages failed as it was down or full. ({evidence})")
    if gone:
        return Limit("agents", f"The agents were the limit: {gone} messages reached no agent. ({evidence})")
    if signs.events is not None and signs.events.gone:
        return Limit("agents", f"The agents were the limit: some had stopped before the end. ({evidence})")
    if signs.events is not None and signs.fell_behind:
        evidence = f"{signs.events.waiting:,} events waited at the end; {evidence}"
        return Limit("agents", f"{MORE} ({evidence})")
    if signs.held_up:
        own = one.processor >= FULL
        remedy = (
            "start the command several times, each with a part of the rate"
            if own
            else "reduce the other load on its machine"
        )
        sent_all = signs.scheduled and signs.sent >= KEPT * signs.due
        what = "sent late, which caused much of the latency" if sent_all else "was the limit"
        return Limit("generator", f"The generator {what}: {remedy}. ({evidence})")
    if (unsold := signs.failures.get("NoBids", 0)) > FEW * signs.sent:
        remedy = "Start more bidders, or raise --value if they refuse the price"
        return Limit("agents", f"The agents were the limit: {unsold:,} jobs got no bid. {remedy}. ({evidence})")
    if (undone := signs.failures.get("AllFailed", 0)) > FEW * signs.sent:
        remedy = "Start more bidders if they were busy, and otherwise fix the error"
        return Limit(
            "agents", f"The agents were the limit: all winners of {undone:,} jobs failed. {remedy}. ({evidence})"
        )
    lost = signs.failures.get("DeadlineExceeded", 0)
    few = refused == lost <= FEW * signs.sent
    if few and not (held or slow or signs.dropped or signs.grown):
        if lost:
            text = f"The schedule was kept, but {lost:,} of the requests got no answer in time"
            return Limit("nothing", f"{text}: a node may have ended, or some messages take long. ({evidence})")
        if signs.open > OPEN * signs.sent:
            text = f"The test was too short to find the limit: {signs.open:,} messages had no answer yet"
            return Limit(
                "nothing", f"{text}. If their number grew each second, the agents were the limit. ({evidence})"
            )
        if behind(signs.due, signs.sent, [one]):
            text = "All messages were sent, but some were sent late, and the latencies include that delay"
            return Limit("nothing", f"{text}: reduce the other load on the generator's machine. ({evidence})")
        cause = "agents" if signs.events is None else "broker"
        return Limit("nothing", f"The schedule was kept: the latencies are caused by the {cause}. ({evidence})")
    if signs.broker_s >= CAUSE * signs.latency_s and not refused and not signs.dropped:
        return Limit("server", f"The broker was the limit: its round trip is most of the latency. ({evidence})")
    if signs.grown:
        first_s, last_s = signs.quarters_s
        evidence = f"latencies grew from {first_s * 1e3:.0f} to {last_s * 1e3:.0f} ms (medians); {evidence}"
    return Limit("agents", f"{MORE} ({evidence})")
