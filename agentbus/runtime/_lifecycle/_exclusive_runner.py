"""The base runner of agents of which one copy works at a time, while callers wait for the next one."""

from __future__ import annotations

from ...agents._agent import Agent
from ...agents._agent_and_node_views import NodeView
from ...agents._supervision import Supervision
from ...errors import Busy
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import STANDBY_TYPE, NotStarted, StandbyQuery, full_name
from ...messaging._ports._sending_port import Port
from ...transports._interface import Subscription, has_custom_permissions
from .._behaviors._behavior_worker import answer
from ._agent_runner import AgentRunner
from ._request_redirector import RequestRedirector


class ExclusiveRunner(AgentRunner):
    """The base of `SingletonRunner`. The arguments are those of `AgentRunner`."""

    __slots__ = ("_standby", "redirector")

    def __init__(self, node: NodeView, port: Port, agent: Agent, supervision: Supervision | None = None) -> None:
        super().__init__(node, port, agent, supervision)
        self._standby: list[Subscription] = []
        self.redirector = RequestRedirector(self)

    def refusal(self, text: str) -> Busy:
        return super().refusal(text) if self.state == "running" else NotStarted(text)

    @property
    def redirects_when_stopped(self) -> bool:
        """Whether a stop that begins now opens the redirector."""
        return self.state in ("starting", "running")

    def begin_stop(self) -> None:
        self._offer_to_stand_by(False)
        if self.redirects_when_stopped:
            self.redirector.open()
        super().begin_stop()

    def abort(self) -> None:
        super().abort()
        self.redirector.close()
        self._offer_to_stand_by(False)

    # -- callers that wait for a holder ----------------------------------------------------------------------------

    def _offer_to_stand_by(self, offer: bool) -> None:
        """Starts or stops answering `StandbyQuery`, which tells a caller that its request is worth sending again."""
        bus = self.port.bus
        if offer and not self._standby:
            subjects = [bus.subjects.agent(self.name, STANDBY_TYPE)]
            if not has_custom_permissions(bus.transport):
                subjects += [bus.subjects.standby(full_name(spec.type)) for spec in self.behaviors.rpc]
            self._standby = [bus.listen(each, self._answer_query, STANDBY_TYPE, "standby") for each in subjects]
        elif not offer:
            for subscription in self._standby:
                subscription.drain()  # A caller would take an unanswered query to mean that no standby exists.
            self._standby = []

    def _answer_query(self, inbound: Inbound) -> None:
        for index in range(len(inbound.frame.payloads)):
            answer(self, inbound, index, StandbyQuery())
