"""Derive the recent jobs of each type, and their bidders, from the nodes' decisions. This module does no I/O.

The buyer's decision ``done`` or ``not done`` is the outcome of a job. But a buyer's decisions are lost when its process
ends, as `agentbus load` does. The winners' records ``finished it`` and ``failed it`` then stand in for the outcome. A
job has failed if none of its attempts has finished.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from statistics import median
from typing import Any, NamedTuple

from ..._lowlevel.telemetry import RECENT_JOBS
from ._history_index import put_newest

Json = Mapping[str, Any]

MAX_TYPES = 100
"""The number of job types that are stored."""
MAX_FAILURES = 10
"""The number of failed jobs that are stored for each type, even if they are not among its recent jobs."""
MAX_BIDDERS = 100
"""The number of bidders that are shown for each type."""
_ATTEMPTS = ("finished it", "failed it")


class Award(NamedTuple):
    agent: str
    price: float


class Job(NamedTuple):
    """An ended job. A failed job has a `reason` and no awards. `confirmed` is whether its buyer has reported it.

    `waited_s` is the time until the job started, and is known only for a completed job.
    """

    id: str
    at_s: float
    awards: list[Award]
    reason: str
    confirmed: bool
    waited_s: float | None = None


class BidderCopy(NamedTuple):
    """A running copy of a bidder."""

    policy: str
    backlog: int


@dataclass(slots=True)
class JobType:
    """The newest jobs and failures of one type, by id and oldest first, and its running bidders by name and node."""

    jobs: dict[str, Job] = field(default_factory=dict[str, Job])
    failures: dict[str, Job] = field(default_factory=dict[str, Job])
    bidders: dict[str, dict[str, BidderCopy]] = field(default_factory=dict[str, dict[str, BidderCopy]])

    def add(self, jobs: Iterable[Job]) -> None:
        for job in jobs:
            known = self.jobs.get(job.id)
            if job.confirmed or known is None or (known.reason and not known.confirmed):
                self.jobs[job.id] = job
            if self.jobs[job.id].reason:
                self.failures[job.id] = self.jobs[job.id]
            else:
                self.failures.pop(job.id, None)
        self.jobs = _newest(self.jobs.values(), RECENT_JOBS)
        self.failures = _newest(self.failures.values(), MAX_FAILURES)

    def view(self) -> Json:
        prices: dict[str, list[float]] = {name: [] for name in self.bidders}
        for job in self.jobs.values():
            for agent, price in job.awards:
                prices.setdefault(agent, []).append(price)
        total = sum(map(len, prices.values()))
        shown = sorted(prices, key=lambda name: (-len(prices[name]), name))[:MAX_BIDDERS]
        waits_s = [job.waited_s for job in self.jobs.values() if job.waited_s is not None]
        return {
            "waited_s": {"median": median(waits_s), "longest": max(waits_s)} if waits_s else None,
            "jobs": [{"at_s": job.at_s, "awards": job.awards} for job in self.jobs.values()],
            "unconfirmed": sum(not job.confirmed for job in self.jobs.values()),
            "bidders": [self._bidder(name, prices[name], total) for name in sorted(shown)],
            "more_bidders": len(prices) - len(shown),
            "failures": [job._asdict() for job in reversed(self.failures.values())],
        }

    def _bidder(self, name: str, prices: Sequence[float], total: int) -> Json:
        copies = self.bidders.get(name, {}).values()
        return {
            "name": name,
            "copies": len(copies),
            "policies": sorted({copy.policy for copy in copies}),
            "share": len(prices) / max(1, total),
            "mean_price": sum(prices) / len(prices) if prices else None,
            "backlog": sum(copy.backlog for copy in copies) if copies else None,
        }


class JobIndex:
    """The job types of a realm, by name. Reading the same decisions again changes nothing."""

    def __init__(self) -> None:
        self.types: dict[str, JobType] = {}

    def observe(self, decisions: Sequence[Json]) -> None:
        """Add the replies of all nodes to one query, oldest first."""
        for name, jobs in _jobs_by_type(decisions).items():
            self._type(name).add(jobs.values())
        for known in self.types.values():
            known.bidders = {}
        for decision in decisions:
            if decision["what"] == "bidder":
                known = self._type(_text(decision, "type"))
                copy = BidderCopy(_text(decision, "policy"), int(_number(decision, "backlog")))
                known.bidders.setdefault(decision["agent"], {})[decision["node"]] = copy
        self.types = {name: known for name, known in self.types.items() if known.jobs or known.bidders}

    def _type(self, name: str) -> JobType:
        put_newest(self.types, name, self.types.get(name) or JobType(), MAX_TYPES)
        return self.types[name]


def _jobs_by_type(decisions: Sequence[Json]) -> dict[str, dict[str, Job]]:
    running = {_epoch(each["job"]) for each in decisions if each["what"] in ("awarded", "done", "not done")}
    type_of_behavior = {_behavior(each): _text(each, "type") for each in decisions if each["what"] == "bidder"}
    found: dict[str, dict[str, Job]] = {}
    for decision in decisions:
        what, job_id, reason = decision["what"], decision["job"], _text(decision, "reason")
        confirmed = what in ("done", "not done")
        if confirmed:
            name, agent = _text(decision, "type"), _text(decision, "winner")
        elif what in _ATTEMPTS and _epoch(job_id) not in running and _behavior(decision) in type_of_behavior:
            name, agent = type_of_behavior[_behavior(decision)], decision["agent"]
        else:
            continue
        jobs, at_s = found.setdefault(name, {}), decision["at_us"] / 1e6
        if what in ("not done", "failed it"):
            jobs.setdefault(job_id, Job(job_id, at_s, [], reason or f"The attempt by {agent} failed.", confirmed))
            continue
        if job_id not in jobs or not jobs[job_id].awards:  # A job has a decision for each of its winners.
            waited_s = _number(decision, "waited_s") if "waited_s" in decision["facts"] else None
            jobs[job_id] = Job(job_id, at_s, [], "", confirmed, waited_s)
        jobs[job_id].awards.append(Award(agent, _number(decision, "price")))
    return found


def _newest(jobs: Iterable[Job], count: int) -> dict[str, Job]:
    return {job.id: job for job in sorted(jobs, key=lambda job: (job.at_s, job.id))[-count:]}


def _epoch(job_id: str) -> str:
    """Return the part of a job's id that identifies the buyer's process."""
    return job_id.partition(":")[2].partition(":")[0]


def _behavior(decision: Json) -> tuple[str, str, str]:
    return decision["node"], decision["agent"], _text(decision, "behavior")


def _text(decision: Json, name: str) -> str:
    fact = decision["facts"].get(name)
    return fact[:1000] if isinstance(fact, str) else ""


def _number(decision: Json, name: str) -> float:
    """Return a fact that is not negative. It is capped, so that sums stay finite."""
    fact = decision["facts"].get(name)
    return float(min(fact, 1e300)) if isinstance(fact, int | float) and fact >= 0 else 0.0
