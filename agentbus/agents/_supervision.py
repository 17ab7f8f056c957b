"""Supervision, which decides whether an agent resumes, restarts or stops after a failure. No I/O.

The design follows Erlang's restart intensity and Akka's directives. An agentbus error, alone or in an exception group,
does not restart an agent. It is counted and sent to the requester, and the agent continues. Otherwise a broker restart
would stop every agent within a second, because it fails every handler that is waiting for a reply.

Other outages restart the agent, which renews its connections. A database that is down for a second would use up the
default limit, so `RestartHistory` counts these restarts separately, and uses them only to lengthen the delay.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, Literal

from .._concurrency._backoff import backoff_s
from .._support._failure_classification import FailureKind, classify
from .._support._retry_after import retry_after_of
from .._support._validation import DURATION, THRESHOLD, Above, AtLeast, check_settings
from ..errors import ConfigurationError

LEAST_PAUSE_S = 0.1
"""The shortest delay, in seconds, between restarts that do not count against a limit."""


@dataclass(frozen=True, slots=True)
class Resume:
    """Continue with the next message in the same instance."""


@dataclass(frozen=True, slots=True)
class Restart:
    """Rebuild the agent after `delay_s` seconds, and keep its mailboxes."""

    delay_s: float


@dataclass(frozen=True, slots=True)
class Stop:
    """Stop the agent. Waiting requests get an error, and the subscriptions end."""


@dataclass(frozen=True, slots=True)
class Escalate:
    """Stop the whole node."""


Decision = Resume | Restart | Stop | Escalate


class _DefaultLimit(int):
    """Distinguishes the default of `max_restarts` from an explicit 3, also after `dataclasses.replace` or a copy."""


_DEFAULT_LIMIT = _DefaultLimit(3)


@dataclass(frozen=True, slots=True, kw_only=True)
class Supervision:
    """The policy for handling an agent's failures. An agent without a `Supervision` keeps running after a failure.

    * After an exception in a handler or an `@every` method, that message or run fails, and `on_failure` applies.
    * An error of `agentbus.errors` goes to the caller, and does not restart the agent. In a `@lifespan` without
      `yield`, such an error restarts only that method, after a pause. The same applies to an `ExceptionGroup` that
      holds only such errors.
    * An exception in `@on_start`, or in a `@lifespan` with a `yield`, restarts the agent regardless of `on_failure`.
      This includes an `ExceptionGroup`, and any failure during a restart.
    * Any other exception in a `@lifespan` without `yield` restarts the agent. With `on_failure="resume"`, only that
      method is restarted, and `max_restarts` and `then` apply to these restarts.
    * After a successful start, an outage such as a refused connection does not count against the default
      `max_restarts`. The restarts slow down instead, and the node is not ready while they fail. Outages do count if you
      pass `max_restarts` or `then="escalate"`.
    * After a failed restart, the agent leaves its durable events to other agents until a restart succeeds. Once the
      number of restarts exceeds `max_restarts`, the agent also refuses requests and leaves its queue groups.

    Each failure is counted in `Node.statistics`, logged, and published as an event `agentbus.wire.v1.AgentFailed` with
    the agent's name as its topic. Repeated exceptions of one type are logged and published at most once a second.

    A restarted agent remains the same Python object, and keeps its mailboxes and subscriptions. If an agent is stopped
    permanently, its `@on_stop` runs only when you remove the agent or the node stops.

    At the first start, `Node.start` raises `AgentStopped` after `max_restarts` restarts, however long they take. When
    all agents of a node have been stopped permanently, the node is not ready, and `Node.run` raises `AgentStopped`. An
    escalation does not interrupt an ``async with Node(...)`` block, but the block's calls to the node raise `Closed`.
    Restarting only a background task does not affect readiness.

    If an internal task of an agent dies, such as the reader of an entity's events, the agent is restarted, and the
    node is not ready meanwhile. If an essential task of the node or of an entity dies, the node stops. If the task that
    writes the records of a ledger or an anchor dies, the node is not ready until you restart it.

    An HTTP server's ``Retry-After`` does not delay the first three restarts within a minute, and delays each later
    restart by at most `max_backoff_s`. Leave `supervision` unset if the server's rate limit is strict.

    Attributes:
        max_restarts: the number of restarts allowed in any `within_s` seconds. An explicit value also limits the
            restarts during an outage.
        then: whether a further failure stops the agent (``"stop"``) or the node (``"escalate"``).
        on_failure: whether a failure restarts the agent, or affects only its message (``"resume"``).
        backoff_s: the delay before the second restart within `within_s`, which then doubles. The first restart is
            immediate.
        max_backoff_s: the longest delay before a restart.
        start_s: the time limit for opening the lifespans and running all `@on_start` hooks. If they take longer, the
            start fails.
    """

    max_restarts: Annotated[int, AtLeast(0), THRESHOLD] = _DEFAULT_LIMIT
    within_s: Annotated[float, Above(0), DURATION] = 60.0
    then: Literal["stop", "escalate"] = "stop"
    on_failure: Literal["restart", "resume"] = "restart"
    backoff_s: Annotated[float, AtLeast(0), DURATION] = 0.1
    max_backoff_s: Annotated[float, AtLeast(0), DURATION] = 10.0
    start_s: Annotated[float, Above(0), DURATION] = 60.0

    def __post_init__(self) -> None:
        check_settings(self)
        if self.then not in ("stop", "escalate") or self.on_failure not in ("restart", "resume"):
            raise ConfigurationError(f"{self}: then is 'stop' or 'escalate', on_failure is 'restart' or 'resume'")


UNLIMITED = Supervision(on_failure="resume", max_restarts=_DefaultLimit(sys.maxsize))
"""The policy of an agent without its own `supervision`, once the agent has started."""


def recent(policy: Supervision, restarts: Sequence[float], now: float) -> tuple[float, ...]:
    """Returns the restarts that are still within the policy's window."""
    return tuple(when for when in restarts if now - when < policy.within_s)


def decide(
    policy: Supervision, restarts: Sequence[float], failure: BaseException, now: float, *, resumable: bool = True
) -> Decision:
    """Decides what follows a failure.

    Args:
        restarts: the times of earlier restarts, in seconds.
        failure: the exception.
        now: the current time, in seconds.
        resumable: False if the agent cannot continue, for example because it has not started.
    """
    if resumable and (policy.on_failure == "resume" or classify(failure).from_agentbus):
        return Resume()
    count = len(recent(policy, restarts, now))
    if count >= policy.max_restarts:
        return Stop() if policy.then == "stop" else Escalate()
    if count == 0:
        return Restart(0.0)
    return Restart(backoff_s(count - 1, policy.backoff_s, policy.max_backoff_s))


def outlasts(policy: Supervision, failure: BaseException) -> bool:
    """Returns whether a failure is an outage that does not count against the policy's limit after the first start."""
    has_default_limit = isinstance(policy.max_restarts, _DefaultLimit) and policy.then == "stop"
    return has_default_limit and classify(failure).kind is FailureKind.OUTAGE


@dataclass(frozen=True, slots=True)
class RestartHistory:
    """The recent restarts of an agent or of a background task.

    Attributes:
        counted: the times of the restarts that count against `max_restarts`, in seconds.
        outages: the times of the other restarts.
    """

    counted: tuple[float, ...] = ()
    outages: tuple[float, ...] = ()

    def decide(
        self, policy: Supervision, failure: BaseException, now: float, clock_s: float, *, resumable: bool
    ) -> Decision:
        """Decides what follows a failure after a successful start.

        `clock_s` is the time in seconds since 1970. The function `decide` describes the other arguments.
        """
        decision = decide(policy, self.counted, failure, now, resumable=resumable)
        if isinstance(decision, Resume) or not outlasts(policy, failure):
            return decision
        count = len(recent(policy, self.outages, now))
        if count < policy.max_restarts:
            return decide(policy, self.outages, failure, now, resumable=False)
        # Without a limit, a policy without delays would restart the agent in a busy loop.
        delay_s = backoff_s(count - 1, max(policy.backoff_s, LEAST_PAUSE_S), policy.max_backoff_s)
        # The first restarts ignore `Retry-After`, so that one rate-limited call does not pause the whole agent.
        asked_s = min(retry_after_of(failure).wait_s(clock_s), policy.max_backoff_s)
        return Restart(max(delay_s, asked_s, LEAST_PAUSE_S))

    def with_restart(self, policy: Supervision, failure: BaseException, now: float) -> RestartHistory:
        """Returns the history with a restart after this failure, and without the restarts before the window."""
        counted = recent(policy, self.counted, now)
        outages = recent(policy, self.outages, now)
        if outlasts(policy, failure):
            return RestartHistory(counted, (*outages, now))
        return RestartHistory((*counted, now), outages)

    def __len__(self) -> int:
        return len(self.counted) + len(self.outages)
