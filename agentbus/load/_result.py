"""The result of one load test."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from math import inf
from typing import Any

from ._bottleneck_diagnosis import FULL, KEPT, EventBacklog, Limit, LoadSymptoms, judge
from ._generator import Generator
from ._latency_histograms import Latencies
from ._request_targets import Target

NOT_HANDLED = "NotHandled"
"""The error type for events that reached the broker but were not handled."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadResult:
    """The measurements of one test, and the figures derived from them.

    Attributes:
        asked: a description of the requested load.
        scheduled: whether the test had a fixed rate.
        generator: holds the counts and latencies.
        target: holds the counts per node.
        broker: round trips to the broker.
        names: the node names by epoch.
        interrupted: whether the test was interrupted.
        cut: whether sending ended early, because of an interruption or because the limit could not be met any more.
        judged: the percentile by which the test is judged, and the allowed latency if there is a limit.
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
        """The number of successful messages."""
        return self.generator.answered - self.target.unhandled

    @property
    def failed(self) -> int:
        """The number of failed messages."""
        return self.generator.failures.total() + self.target.unhandled

    @property
    def failures(self) -> dict[str, tuple[int, str]]:
        """The count and an example message for each kind of failure, most frequent first."""
        one, target = self.generator, self.target
        found = {kind: (count, one.said[kind]) for kind, count in one.failures.items()}
        if target.unhandled:
            why = "their handlers have failed, full mailboxes have dropped them, or they have not arrived"
            if target.gone:
                why = f"no statistics of {'; '.join(target.gone)}"
            elif target.swamped:
                why = "the agents were still working when the test stopped waiting"
            elif target.handling and target.handling.unfinished:
                why = (
                    f"{target.handling.unfinished:,} of them were still running, queued or lost when the test stopped "
                    "waiting. If a handler needs longer, raise --timeout"
                )
            found[NOT_HANDLED] = target.unhandled, why
        return dict(sorted(found.items(), key=lambda item: -item[1][0]))

    @property
    def rate(self) -> float:
        """The replies or handled events per second.

        The time is the longer of the sending time and the time from the first completion to the last. A constant
        latency therefore does not lower the rate, but a growing queue does.
        """
        completed = self.target.handling.handled if self.target.handling else self.succeeded
        return completed / max(1e-9, self.generator.took_s, self.completing_s)

    @property
    def completing_s(self) -> float:
        """The time from the first completion to the last."""
        handling = self.target.handling
        return handling.seconds if handling else self.generator.last_s - self.generator.first_s

    @property
    def backlog(self) -> int:
        """The most events that the agents had not finished at once."""
        return self.target.handling.backlog if self.target.handling else 0

    @property
    def broker_only(self) -> bool:
        """Whether it is unknown what became of the events, because no subscriber reported statistics."""
        return not self.target.answered and self.target.handling is None

    @property
    def timed_out(self) -> int | None:
        """The number of requests that timed out, or None in a test of events."""
        return self.generator.failures["DeadlineExceeded"] if self.target.answered else None

    @property
    def errors(self) -> float:
        """The share of messages that failed."""
        return self.failed / max(1, self.succeeded + self.failed)

    def at(self, percentile: float) -> float:
        """Return the latency at a percentile, in seconds. A failed message counts as infinitely slow."""
        good = self.succeeded
        place = percentile / 100 * (good + self.failed)
        if place > good or not good:
            return inf if self.failed else 0.0
        return self.generator.since_due.at(100 * place / good)

    @property
    def limit(self) -> Limit:
        """The bottleneck of the test."""
        percentile, limit_s = self.judged
        one, target = self.generator, self.target
        latency_s = self.at(percentile)
        pace = self.rate * one.took_s / max(1, one.answered)
        return judge(
            LoadSymptoms(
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
                events=None
                if target.answered
                else EventBacklog(target.waiting, target.behind_s, bool(target.gone), pace),
            )
        )

    @property
    def short(self) -> bool:
        """Whether the generator sent too few messages although the test ran to its end."""
        return not self.cut and self.generator.sent < KEPT * self.generator.due

    @property
    def spoiled(self) -> bool:
        """Whether other work on the machine delayed the generator, so that the test says nothing about the agents."""
        return self.limit.who == "generator" and self.generator.strain.processor < FULL

    @property
    def nodes(self) -> dict[str, tuple[int, int]]:
        """The numbers of replies and errors, by node name."""
        answered, failed = dict[Any, int](self.target.nodes), dict[Any, int](self.target.troubled)
        names = {self._name(node): node for node in (*answered, *failed)}
        return {name: (answered.get(names[name], 0), failed.get(names[name], 0)) for name in sorted(names)}

    def _name(self, node: int | str) -> str:
        return node if isinstance(node, str) else self.names.get(node, f"the node with epoch {node:x}")

    def document(self) -> dict[str, Any]:
        """Return all results for JSON output."""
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
            "latency_ends_when": self.target.measured,
            "latency_ms": one.since_due.summary(),
            "latency_since_sent_ms": one.since_sent.summary(),
            "more_latencies_ms": {name: latencies.summary() for name, latencies in self.target.more.items()},
            "facts": self.target.facts,
            "nodes": {name: {"answered": good, "errors": bad} for name, (good, bad) in self.nodes.items()},
            **({"jobs": self.target.jobs.document()} if self.target.jobs else {}),
            "broker_ms": self.broker.summary(),
            "limit": asdict(limit),
            "generator": asdict(one.strain),
            "over_time": [moment._asdict() for moment in one.timeline.moments(until_s=one.took_s)],
        }
