"""How the parts of a node see it and its agents: one view of an agent, and one of the node that hosts it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from ..messaging._inbound_message import Inbound

if TYPE_CHECKING:
    import random
    from collections.abc import Callable

    from structlog.typing import FilteringBoundLogger

    from .._subjects import Subjects
    from ..approvals import ApprovalDesk
    from ..content._lazy_service import LazyContentService
    from ..content._service import Content
    from ..errors import AgentStopped
    from ..messaging._durable_streams import DurableStreams
    from ..messaging._port import Port
    from ..messaging._stream_monitor import StreamMonitor
    from ..observability._counters import ActivityTracker, NodeStatistics
    from ..peers import Electorate, PeerView
    from ..runtime._behavior_worker import BehaviorWorker
    from ..runtime._failure_reports import FailureReporter
    from ..runtime._shared_subscriptions import SharedSubscriptions
    from ._agent import Agent
    from ._behavior_specs import Behaviors, OnSpec, PolicySpec, RpcSpec
    from ._bidding_policies import PolicyState
    from ._middleware import Middleware

Handled = tuple[Inbound, int]
"""A message that is being handled: its frame, and its index in the frame."""


class AgentView(Protocol):
    """An agent that runs on a node, for its contexts, workers, bidders and subscriptions.
    `runtime._agent_runner` and its
    `agent_host` implement it.

    Attributes:
        name: the agent's.
        port: sends its messages.
        workers: one for each behavior, by the method's name.
    """

    name: str
    port: Port
    workers: dict[str, BehaviorWorker]

    @property
    def node(self) -> str:
        """The node's name."""
        ...

    @property
    def epoch(self) -> int:
        """When this life of the node began, milliseconds since 1970, and 20 bits of chance below them."""
        ...

    @property
    def rng(self) -> random.Random:
        """The agent's own source of chance."""
        ...

    @property
    def log(self) -> FilteringBoundLogger:
        """The agent's logger."""
        ...

    @property
    def reporting(self) -> FailureReporter:
        """The node's rate-limited log of failures and losses."""
        ...

    @property
    def peers(self) -> PeerView:
        """Who is alive."""
        ...

    @property
    def electorate(self) -> Electorate | None:
        """Who has a vote."""
        ...

    @property
    def approvals(self) -> ApprovalDesk | None:
        """The agent that asks persons for approvals on this node."""
        ...

    @property
    def content(self) -> Content:
        """Data of any size, in the agent's name."""
        ...

    def node_statistics(self) -> NodeStatistics:
        """The node's counts."""
        ...

    def node_activity(self) -> ActivityTracker:
        """Which agents of the node do something, from now on."""
        ...

    # -- its state -------------------------------------------------------------------------------------------------

    @property
    def running(self) -> bool:
        """Whether handlers may run now."""
        ...

    @property
    def restarting(self) -> bool:
        """Whether handlers will run again soon, in a new instance."""
        ...

    @property
    def ended(self) -> bool:
        """Whether handlers will never run again."""
        ...

    def failed(self, behavior: str, error: Exception) -> None:
        """Reports that a handler raised. Supervision decides, and `running` shows the decision."""
        ...

    @property
    def working(self) -> int: ...
    async def work(
        self,
        function: Callable[..., Any],
        args: tuple[Any, ...],
        process: bool,
        takes_s: float,
        deadline_s: float | None,
        owner: Handled | None = None,
    ) -> Any:
        """Runs a function outside the event loop: see `Context.work`. `deadline_s`: how long it may wait for its
        place; None for ever. `owner`: the message whose handler calls it."""
        ...

    def dropped(self, behavior: str, count: int, why: str) -> None:
        """Reports that messages were dropped."""
        ...

    # -- its behaviors ---------------------------------------------------------------------------------------------

    @property
    def behaviors(self) -> Behaviors:
        """What the agent hears, answers and does on a schedule."""
        ...

    def worker_of(self, spec: OnSpec | RpcSpec) -> BehaviorWorker:
        """The worker of a behavior."""
        ...

    def cost_of(self, spec: PolicySpec) -> Callable[[Any], float | None]:
        """The cost method of the agent's current instance."""
        ...

    def policy_of(self, spec: PolicySpec) -> PolicyState:
        """The state of the policy."""
        ...


class NodeView(Protocol):
    """A node, for the agents that it hosts. `runtime._node` implements it."""

    name: str
    epoch: int
    subjects: Subjects
    routes: SharedSubscriptions
    streams: DurableStreams
    stream_watch: StreamMonitor
    middleware: tuple[Middleware, ...]
    reporting: FailureReporter
    content_door: LazyContentService

    @property
    def drain_s(self) -> float: ...
    @property
    def log(self) -> FilteringBoundLogger: ...
    @property
    def peers(self) -> PeerView: ...
    @property
    def electorate(self) -> Electorate | None: ...
    @property
    def approvals(self) -> ApprovalDesk | None: ...
    def statistics(self) -> NodeStatistics:
        """The node's counts."""
        ...

    def activity(self) -> ActivityTracker:
        """Which of its agents do something, from now on."""
        ...

    def adopt(self, agent: Agent) -> None:
        """Told of each instance before it starts."""
        ...

    def make_rng(self, name: str) -> random.Random:
        """A source of chance for the agent of that name."""
        ...

    def agent_changed(self, agent: str) -> None:
        """The agent of that name has begun to run, or runs no more."""
        ...

    def agent_ended(self, agent: str, error: AgentStopped | None, escalate: bool) -> None:
        """Supervision gave the agent up."""
        ...
