"""What a test of agents has found."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from math import inf
from typing import Any

from ._bottleneck import FULL, KEPT, Backlog, Limit, Signs, judge
from ._generator import Generator
from ._latency import Latencies
from ._targets import Target

NOT_HANDLED = "NotHandled"
"""Among the types of errors: events that the broker has got, and that were not handled."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Found:
    """A test's results.

    Attributes:
        asked: what was asked for, in words.
        scheduled: whether there was a rate.
        generator: has the counts and latencies.
        target: has the nodes that answered.
        broker: round trips to the broker.
        names: of nodes, by their epoch.
        interrupted: whether it was ended before its time.
        cut: whether its sending was: by that, or because the limit could not hold any more.
        judged: the percentile by which it is judged, and the latency that it may have, if there is a limit.
    """

    asked: str
    scheduled: bool
    generator: Generator
    target: Target[Any]
    broker: Latencies
    names: Mapping[int, str] = field(default_factory=dict[int, str])
    interrupted: bool = False
    cut: bool = False
    judged: tuple[float, float | None] = (50.0, None)

    @property
    def succeeded(self) -> int:
        """Messages that came to a good end."""
        return self.generator.answered - self.target.unhandled

    @property
    def failed(self) -> int:
        """Messages that came to another end."""
        return self.generator.failures.total() + self.target.unhandled

    @property
    def failures(self) -> dict[str, tuple[int, str]]:
        """How many failed of each kind, and why one did; the most frequent first."""
        one, target = self.generator, self.target
        found = {kind: (count, one.said[kind]) for kind, count in one.failures.items()}
        if target.unhandled:
            why = "their handlers have failed, full mailboxes have dropped them, or they have not arrived"
            if target.gone:
                why = f"no statistics of {'; '.join(target.gone)}"
            elif target.swamped:
                why = "the agents were still at work when the test waited no more"
            found[NOT_HANDLED] = target.unhandled, why
        return dict(sorted(found.items(), key=lambda item: -item[1][0]))

    @property
    def rate(self) -> float:
        """Messages a second that came to a good end, to the last of them."""
        one = self.generator
        return self.succeeded / max(1e-9, one.took_s, one.last_s - one.start_s)

    @property
    def errors(self) -> float:
        """The share that failed."""
        return self.failed / max(1, self.succeeded + self.failed)

    def at(self, percentile: float) -> float:
        """The latency at a percentile, seconds. A message that failed is later than any other."""
        good = self.succeeded
        place = percentile / 100 * (good + self.failed)
        if place > good or not good:
            return inf if self.failed else 0.0
        return self.generator.since_due.at(100 * place / good)

    @property
    def limit(self) -> Limit:
        """What held the test back."""
        percentile, limit_s = self.judged
        one, target = self.generator, self.target
        latency_s = self.at(percentile)
        return judge(
            Signs(
                scheduled=self.scheduled,
                due=one.sent if self.cut else one.due,
                sent=one.sent,
                failures=one.failures,
                generator=one.strain,
                latency_s=latency_s,
                late_s=(one.lags if self.scheduled else one.loop_lags).at(percentile),
                broker_s=self.broker.at(percentile),
                limit_s=limit_s,
                open=one.open,
                dropped=target.dropped,
                quarters_s=one.timeline.quarters(),
                events=None if target.answered else Backlog(target.waiting, target.behind_s, bool(target.gone)),
            )
        )

    @property
    def short(self) -> bool:
        """Whether the generator sent less than it was to, though nothing ended the test."""
        return not self.cut and self.generator.sent < KEPT * self.generator.due

    @property
    def spoiled(self) -> bool:
        """Whether other work on its machine has held the generator up: then it says nothing of the agents."""
        return self.limit.who == "generator" and self.generator.strain.processor < FULL

    @property
    def nodes(self) -> dict[str, tuple[int, int]]:
        """Answers and errors of each node that answered, by its name."""
        answered, failed = dict[Any, int](self.target.nodes), dict[Any, int](self.target.troubled)
        names = {self._name(node): node for node in (*answered, *failed)}
        return {name: (answered.get(names[name], 0), failed.get(names[name], 0)) for name in sorted(names)}

    def _name(self, node: int | str) -> str:
        return node if isinstance(node, str) else self.names.get(node, f"a node that began with {node:x}")

    def document(self) -> dict[str, Any]:
        """Everything, for JSON."""
        one, limit = self.generator, self.limit
        return {
            "asked": self.asked,
            "interrupted": self.interrupted,
            "due": one.due,
            "sent": one.sent,
            "answered": self.succeeded,
            "open": one.open,
            "errors": {kind: count for kind, (count, _) in self.failures.items()},
            "rate": round(self.rate, 3),
            "seconds": round(one.took_s, 3),
            "latency_ms": one.since_due.summary(),
            "latency_since_sent_ms": one.since_sent.summary(),
            "more_latencies_ms": {name: latencies.summary() for name, latencies in self.target.more.items()},
            "facts": self.target.facts,
            "nodes": {name: {"answered": good, "errors": bad} for name, (good, bad) in self.nodes.items()},
            "broker_ms": self.broker.summary(),
            "limit": asdict(limit),
            "generator": asdict(one.strain),
            "over_time": [moment._asdict() for moment in one.timeline.moments(until_s=one.took_s)],
        }
