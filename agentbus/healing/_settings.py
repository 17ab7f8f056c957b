"""`Healing`, the settings of ``Node(healing=...)``."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass
from typing import Annotated, Literal

from .. import _upward as upward
from .._support._reproducers import check_reproducers
from .._support._validation import AtLeast, check_settings
from ..errors import ConfigurationError
from ._policy import Policy, check_policy


@dataclass(frozen=True, slots=True)
class Healing:
    """The settings of self-healing, for ``run(..., healing=Healing(...))``. Use the same settings on all nodes.

    ``healing=True`` is short for ``healing=Healing()``. See docs/guides/healing.md.

    A node heals its own stuck handlers, without a quorum and without the policy. It does not restart an agent for them
    while that would cancel a timer, a streaming reply, a job within its deadline, a handler that waits for another
    agent or an approval, or the repetition of a cancelled event. After 10 s, it cancels only the stuck handler instead.
    Only entities and checkpointed agents keep the order of their events. Their cancelled handlers are rolled back.

    A handler whose limit is above 30 s also prevents the restart, until it reaches that limit.
    Other handlers get 5 s to finish, and the restart
    waits for protected work that has just started. Restarting a failing agent gives all work 5 s.
    ``asyncio.timeout``, ``asyncio.wait_for`` and the `deadline` middleware raise a handler's limit.
    Within the first two, an unusually long run is still reported if work waits behind it.

    While a stuck handler may not be cancelled, the agent leaves its other durable events to its copies. A copy of an
    entity is restarted if three of its keys hang and their behaviors no longer succeed. A thread of `Context.work`
    continues after healing has cancelled its handler, but no longer counts against `work_limit`. If more than 64 such
    threads remain, the node restarts.

    A restart reinitializes the agent, and does not count against `Supervision.max_restarts`. If a failing
    agent still fails after its restart, and no copy succeeds, it is not restarted again for ten minutes. The healing
    log shows these decisions as the actions ``cancel``, ``restart-agent`` and ``report``.

    The pause before a restart of the node doubles each time, from 0.5 s up to 60 s. In a child of `multiprocessing`,
    `run` raises `AgentStopped` instead of restarting. A fleet that is too small for a conviction logs a warning.

    The whole node of a failing agent restarts only if the agent cannot be stopped, or if it fails again while its
    copies succeed. Failures are only reported if they continue after a singleton has moved, or if they affect one
    caller while other callers succeed. An agent without an active copy is faulty if over 90% of its messages fail for a
    few seconds. With little traffic, four consecutive failures can be enough.

    An agent on probation has the weight 0.25, or 0.125 if it is slow or overloaded. The weight is the probability that
    its bid is ranked normally. If a more trusted agent can do the work, the weight is also the fraction of the time for
    which the agent is subscribed.

    A stuck durable handler counts as blocking work if its copy has no free `concurrency` slot, even if other copies
    handle all later events. Without `stuck_after_s`, its interrupted attempt does not count towards `max_deliver`.

    Attributes:
        network: selects the timeouts. See docs/guides/healing-rules.md#timeouts-and-quorum.
        faulty: the number of nodes that may lie at once. The rules quarantine or restart at most `faulty` nodes at
            once, and at most a third of all nodes. An action that this limit blocks is logged, and is retried for a
            minute.
        policy: the rules, by default `Policy()`. `Rehost` is ignored, because singletons move by themselves.
        reproducers: the `agentbus.detection.Reproducer` for each kind of fault that you pass to `Context.accuse`.

    Raises:
        ConfigurationError: a setting is invalid.
    """

    network: Literal["local", "lan", "wan"] = "lan"
    _: KW_ONLY
    faulty: Annotated[int, AtLeast(1)] = 1
    policy: Policy | None = None
    reproducers: Mapping[str, upward.Reproducer] | None = None

    def __post_init__(self) -> None:
        check_settings(self)
        if self.network not in ("local", "lan", "wan"):
            raise ConfigurationError(f"Healing: network={self.network!r} is unknown. Use 'local', 'lan' or 'wan'.")
        check_policy(self.policy, "Healing")
        check_reproducers(self.reproducers or {}, "Healing")
