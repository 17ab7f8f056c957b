"""The interfaces through which contexts and workers use their agent (`AgentView`) and its node (`NodeView`)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from .. import _upward as upward
from ..messaging._encoding._inbound_message import Inbound

if TYPE_CHECKING:
    import random
    from collections.abc import AsyncIterator, Callable

    from structlog.typing import FilteringBoundLogger

    from .._support._subjects import Subjects
    from ..approvals import ApprovalDesk
    from ..errors import AgentStopped, Busy
    from ..messaging._durable._durable_stream_monitor import StreamMonitor
    from ..messaging._durable._durable_streams import DurableStreams
    from ..messaging._ports._sending_port import Port
    from ..observability._counters import ActivityTracker, NodeStatistics
    from ..peers import Electorate, PeerView
    from ..runtime._behaviors._behavior_worker import BehaviorWorker
    from ..runtime._behaviors._shared_subscriptions import SharedSubscriptions
    from ..runtime._content_listener import LazyContentService
    from ..runtime._failure_reports import FailureReporter
    from ._agent import Agent
    from ._behavior_specs import Behaviors, OnSpec, PolicySpec, RpcSpec
    from ._bidding_policies import PolicyState
    from ._middleware import Handler, Middleware
    from ._turn_middleware import TurnMiddleware

Handled = tuple[Inbound, int]
"""A message that is being handled: its frame, and its index in the frame."""


class AgentView(Protocol):
    """A running agent, as its contexts, workers, bidders and subscriptions use it.

    `runtime._lifecycle._agent_view` and `runtime._lifecycle._agent_runner` implement this protocol.

    Attributes:
        name: the agent's name.
        agent: its current instance.
        port: sends the agent's messages.
        workers: the worker of each behavior, by method name.
    """

    name: str
    agent: Agent
    port: Port
    workers: dict[str, BehaviorWorker]

    @property
    def node(self) -> str:
        """The node's name."""
        ...

    @property
    def epoch(self) -> int:
        """See `Context.epoch`."""
        ...

    @property
    def rng(self) -> random.Random:
        """The agent's random number generator."""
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
        """The agents that are known to be alive."""
        ...

    @property
    def electorate(self) -> Electorate | None:
        """The identities that may vote."""
        ...

    @property
    def approvals(self) -> ApprovalDesk | None:
        """The agent that asks people for approvals on this node."""
        ...

    @property
    def content(self) -> upward.Content:
        """The content store, used in the agent's name."""
        ...

    def node_statistics(self) -> NodeStatistics:
        """Returns the node's counters."""
        ...

    def node_activity(self) -> ActivityTracker:
        """Returns a new tracker of the node's active agents."""
        ...

    # -- state ---------------------------------------------------------------------------------------------------------

    @property
    def state(self) -> str:
        """The state in the agent's lifecycle, as in `AgentStatistics.state`."""
        ...

    @property
    def running(self) -> bool:
        """Whether handlers may run now."""
        ...

    @property
    def restarting(self) -> bool:
        """Whether handlers will run again soon, in a new instance."""
        ...

    @property
    def holds_back(self) -> bool:
        """Whether messages wait until the running agent has rebuilt its state."""
        ...

    @property
    def suspended(self) -> bool:
        """Whether requests are refused until a restart succeeds."""
        ...

    @property
    def ended(self) -> bool:
        """Whether handlers will never run again."""
        ...

    def failed(self, behavior: str, error: Exception) -> None:
        """Reports that a handler raised an exception. Afterwards, `running` reflects the decision of supervision."""
        ...

    def task_failed(self, error: BaseException, *, restart: bool = True) -> None:
        """Reports that an internal task which the agent needs has died. Pass it to `spawn` as `on_failure`.

        The node is not ready until the agent has started again. Without `restart`, that is left to the operator.
        """
        ...

    def forward_unknown(self, inbound: Inbound) -> bool:
        """Passes requests for which the agent has no method to a copy that has one, or returns False."""
        ...

    def replies[T](self, generator: AsyncIterator[T]) -> AsyncIterator[T]:
        """Wraps the generator of a streaming reply or a durable turn, which is no transaction."""
        ...

    async def caught_up(self) -> None:
        """See `Context.caught_up`."""
        ...

    @property
    def connections(self) -> int:
        """How many times the node has connected to the broker."""
        ...

    def refusal(self, text: str) -> Busy:
        """Returns the error for a request that is refused before its handler has started."""
        ...

    @property
    def fencing_token(self) -> int | None:
        """See `Context.fencing_token`."""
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
        """Runs a function for `Context.work`.

        `deadline_s` limits the wait for a free slot, unless it is None. `owner` is the message whose handler makes the
        call.
        """
        ...

    def dropped(self, behavior: str, count: int, why: str) -> None:
        """Reports that messages were dropped."""
        ...

    # -- behaviors -----------------------------------------------------------------------------------------------------

    @property
    def behaviors(self) -> Behaviors:
        """The behaviors of the agent's class."""
        ...

    def middleware_of(self, spec: OnSpec | RpcSpec) -> tuple[upward.Middleware, ...]:
        """Returns the middleware of the node and of a behavior, with the outermost first."""
        ...

    def guarded(self, handler: Handler, spec: OnSpec | RpcSpec) -> Handler:
        """Lets a handler run under the lease and in the transactions that apply to a behavior."""
        ...

    @property
    def turn_middleware(self) -> dict[str, TurnMiddleware]:
        """The middleware of each durable method that has any, by the method's name."""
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
    """A node, as the agents that it hosts use it. `runtime._node` implements this protocol."""

    name: str
    epoch: int
    connections: int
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
        """Returns the node's counters."""
        ...

    def activity(self) -> ActivityTracker:
        """Returns a new tracker of the node's active agents."""
        ...

    def adopt(self, agent: Agent) -> None:
        """Called with each agent instance before it starts."""
        ...

    def make_rng(self, name: str) -> random.Random:
        """Creates the random number generator of the named agent."""
        ...

    def agent_changed(self, agent: str) -> None:
        """Called when the named agent starts or stops running."""
        ...

    def agent_ended(self, agent: str, error: AgentStopped | None, escalate: bool) -> None:
        """Called when supervision has given up on the agent."""
        ...
