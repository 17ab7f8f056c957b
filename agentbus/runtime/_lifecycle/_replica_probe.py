"""Detects copies of an agent on other nodes, which matters if the agent locks its keys only within each node."""

from __future__ import annotations

from collections.abc import Sequence

from ...agents._agent_and_node_views import AgentView
from ...errors import AgentBusError
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import (
    Pace,
)
from ...messaging._requests._ping import PingCall
from ...messaging._requests._request_call import RequestCall

PROBE_TIMEOUT_S = 30.0
"""Seconds in which another node has to answer."""
PROBE_ATTEMPTS = 10
"""How many times the request is sent. It is repeated if the agent's own new subscription receives it."""


class ReplicaProbe:
    """Warns once when an agent whose `key=` has no `key_scope` starts on a second node.

    The new agent sends an empty request to its own name just before it subscribes to that name. A reply proves that
    another node hosts the agent. Every role that may host agents may send this request.

    Args:
        host: the agent that is starting.
        behaviors: the names of its behaviors that have `key` without `key_scope`.
    """

    def __init__(self, host: AgentView, behaviors: Sequence[str]) -> None:
        self._host = host
        self._behaviors = behaviors
        self._attempts = 0
        self._answered_itself = False
        self._ask()

    def _ask(self) -> None:
        name, port = self._host.name, self._host.port
        bus = port.bus
        self._attempts += 1
        self._answered_itself = False
        call = PingCall(bus.loop.create_future(), name, self, PROBE_TIMEOUT_S)
        call.begin(bus.deadlines, bus.loop.time() + PROBE_TIMEOUT_S)
        try:
            port.ask(port.route_to(Pace(), Pace, name, 0), Pace(), call, PROBE_TIMEOUT_S, "")
            bus.end_turn()
        except AgentBusError as error:
            call.fail(error)

    def received(self, inbound: Inbound) -> None:
        """Called with each `Pace` request that the agent receives."""
        if (inbound.frame.source, inbound.frame.epoch) == (self._host.name, self._host.epoch):
            self._answered_itself = True

    def answered(self, call: RequestCall, error: AgentBusError | None) -> None:
        """See `PingListener`."""
        call.end()
        self._host.port.bus.calls.remove(call)
        if error is not None:
            return
        if not self._answered_itself:
            self._host.log.warning(
                "another node hosts this agent too, and key= holds only within each node unless key_scope is set",
                behaviors=list(self._behaviors),
                remedy='write key_scope="realm" to handle one request of a key at a time on all nodes, or '
                'key_scope="node" to accept this',
            )
        elif self._attempts < PROBE_ATTEMPTS:
            self._ask()
