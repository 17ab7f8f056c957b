"""The history of decisions about jobs, for ``agentbus why JOB`` and the dashboard.

A node keeps the last `KEPT` decisions of its buyers and bidders in memory until it stops. The audit log
(`agentbus.ledger`) can subscribe to decisions to store them for longer.
"""

from __future__ import annotations

import json
from collections import Counter, deque
from collections.abc import Callable, Iterator
from itertools import chain
from logging import DEBUG
from sys import float_info
from typing import TYPE_CHECKING, Any, NamedTuple

from .._text._strings import clip
from ..errors import error_text

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger

KEPT = 16_384
"""The number of decisions that a node keeps. This covers about 1,400 jobs if it hosts a buyer and eight bidders."""
TOLD = 1000
"""The maximum number of decisions that one query returns. The newest are returned."""
LONGEST = 500
"""The maximum length of a reason in characters."""
JOB_OVERVIEW = "Agentbus-Job-Overview"
"""The header of a query for `DecisionHistory.overview`."""
RECENT_JOBS = 200
"""The number of jobs of each type that an overview covers."""
MAX_OVERVIEW = 4000
"""The maximum number of decisions in an overview."""

_OUTCOMES = frozenset({"done", "not done", "finished it", "failed it"})
"""The decisions in an overview. The first fact of each is the job's type or the bidder's behavior."""
_ATTEMPT = ("behavior", "price", "waited_s")
_PLAIN = frozenset({int, float, bool, type(None)})
"""Types that are stored without conversion, as short strings are."""

JobKey = tuple[str, int, int]
"""The message id of a call for proposals: the buyer, the epoch of its node, and the sequence number."""


def job_id(key: JobKey) -> str:
    """Format a key as ``buyer:epoch:number``, which is how logs, deals and errors show it."""
    return f"{key[0]}:{key[1]}:{key[2]}"


class DecisionRecord(NamedTuple):
    """One recorded decision about a job.

    Attributes:
        key: The key of the job.
        at_us: The time by the node's clock, in microseconds since 1970. It is for display only.
        agent: The agent that decided.
        what: The kind of decision, such as ``bid``, ``refused`` or ``awarded``.
        facts: The reasons for the decision, by name.
    """

    key: JobKey
    at_us: int
    agent: str
    what: str
    facts: dict[str, Any]

    @property
    def job(self) -> str:
        """The job's id, as logs and errors show it."""
        return job_id(self.key)

    def as_json(self, node: str) -> bytes:
        """Encode the decision as a node sends it in reply to a query."""
        return written(node, self)


_Kept = tuple[JobKey, int, str, str, tuple[str, ...], tuple[Any, ...]]


def _decided(entry: _Kept) -> DecisionRecord:
    key, at_us, agent, what, names, values = entry
    return DecisionRecord(key, at_us, agent, what, dict(zip(names, values, strict=True)))


class DecisionHistory:
    """A ring buffer of the decisions that the agents of one node have made about jobs.

    Args:
        clock_us: Returns the time in microseconds since 1970.
    """

    __slots__ = ("_attempts", "_clock_us", "_kept", "_takers")

    def __init__(self, clock_us: Callable[[], int]) -> None:
        self._clock_us = clock_us
        self._kept: deque[_Kept] = deque(maxlen=KEPT)
        self._attempts: deque[_Kept] = deque(maxlen=KEPT // 2)
        self._takers: tuple[Callable[[DecisionRecord], None], ...] = ()

    def hand_to(self, take: Callable[[DecisionRecord], None]) -> Callable[[], None]:
        """Call `take` with each new decision, and return a function that unsubscribes it.

        `take` runs inside the negotiation, so it must not block. Its exceptions are logged and otherwise ignored.
        """
        self._takers += (take,)

        def end() -> None:
            self._takers = tuple(taker for taker in self._takers if taker is not take)

        return end

    def note(
        self,
        log: FilteringBoundLogger,
        key: JobKey,
        agent: str,
        what: str,
        names: tuple[str, ...],
        values: tuple[Any, ...],
        at_us: int = 0,
    ) -> None:
        """Record a decision, and log it at debug level.

        Values other than numbers and strings are stored as strings, because an error may refer to large objects. Each
        job creates about a dozen entries, so entries are tuples of plain values, which the garbage collector ignores.

        Args:
            at_us: The current time if the caller has already read the clock, and 0 otherwise.
        """
        for value in values:
            kind = value.__class__
            if kind not in _PLAIN and not (kind is str and len(value) <= LONGEST):
                values = tuple(map(_plain, values))
                break
        self.add(log, (key, at_us or self._clock_us(), agent, what, names, values))

    def add(self, log: FilteringBoundLogger, entry: _Kept) -> None:
        """Like `note`, for a complete entry whose values need no conversion."""
        self._kept.append(entry)
        if self._takers:
            self._hand_on(log, entry)
        if log.is_enabled_for(DEBUG):
            key, _, _, what, names, values = entry
            facts = {name: _plain(fact) for name, fact in zip(names, values, strict=True)}
            log.debug(f"job {what}", job=job_id(key), **facts)

    def attempted(self, key: JobKey, agent: str, facts: tuple[str, float, float], *, succeeded: bool) -> None:
        """Record how a winner's attempt at a job has ended. Only `overview` shows this, because it is no decision.

        Args:
            facts: The winner's behavior, the price, and the seconds from the winner's bid until the job started.
        """
        what = "finished it" if succeeded else "failed it"
        self._attempts.append((key, self._clock_us(), agent, what, _ATTEMPT, facts))

    def _hand_on(self, log: FilteringBoundLogger, entry: _Kept) -> None:
        for take in self._takers:
            try:
                take(_decided(entry))
            except Exception as error:
                log.error("a subscriber to decisions failed", job=job_id(entry[0]), what=entry[3], error=repr(error))

    def of(self, job: str) -> Iterator[DecisionRecord]:
        """Yield up to `TOLD` decisions about a job, oldest first. An empty `job` selects all jobs."""
        found = [entry for entry in self._kept if not job or job_id(entry[0]) == job]
        yield from map(_decided, found[-TOLD:])

    def overview(self) -> Iterator[DecisionRecord]:
        """Yield the decisions that show who did the recent jobs of each type. Each kind comes newest first.

        The newest award is included too. It shows that this node's buyers are running, even if no job has ended yet.
        """
        found: list[_Kept] = []
        counts: Counter[object] = Counter()
        for entry in chain(reversed(self._kept), reversed(self._attempts)):
            _, _, agent, what, _, values = entry
            if what in _OUTCOMES:
                group, limit = (what, agent, values[0]), RECENT_JOBS
            elif what == "awarded":
                group, limit = what, 1
            else:
                continue
            if counts[group] < limit:
                counts[group] += 1
                found.append(entry)
        yield from map(_decided, found[:MAX_OVERVIEW])


def written(node: str, entry: DecisionRecord) -> bytes:
    """Encode a decision as the JSON that a node sends in reply to a query."""
    facts = {name: _plain(fact) for name, fact in entry.facts.items()}
    fields = {"job": job_id(entry.key), "at_us": entry.at_us, "node": node, "agent": entry.agent, "what": entry.what}
    return json.dumps({**fields, "facts": facts}).encode()


def _plain(fact: Any) -> Any:
    """Convert a fact for JSON. Finite numbers, booleans and None are kept, and other values become short strings."""
    if fact is None or isinstance(fact, bool) or (isinstance(fact, int | float) and abs(fact) <= float_info.max):
        return fact
    if isinstance(fact, BaseException):
        return clip(f"{type(fact).__name__}: {error_text(fact)}", LONGEST)
    try:
        return clip(str(fact), LONGEST)
    except Exception:  # a cost method may have returned any object
        return type(fact).__name__
