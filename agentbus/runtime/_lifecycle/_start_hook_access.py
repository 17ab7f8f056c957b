"""Lets the start hooks of a node use an agent whose converted checkpoint must not be saved yet.

Their requests and live events are handled in memory. If the start fails, these changes are lost together with the hooks
that made them. Other callers must not get such an unsaved confirmation, so their requests are returned.

A hook may also wait for the effect of a durable event, which cannot be observed. If the start is slow, those events are
therefore handled in memory too. They stay unacknowledged, so the previous release receives them after a failed start.

A durable request outlives a failed start, and so does the work of an agent that has already started. If a hook may be
waiting for either, the node could never start without the save, so the save happens early.
"""

from __future__ import annotations

from collections.abc import Callable

from ..._concurrency._tasks import cancel
from ...agents._behavior_specs import TURNS_OF, RpcSpec
from ...messaging._encoding._frames import Frame
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import full_name
from .._behaviors._behavior_worker import BehaviorWorker
from ._agent_view import AgentHost
from ._start_order import StartOrder

SLOW_START_S = 30.0
"""Seconds after which the durable events are handled although the node has not started."""


class StartHookAccess:
    """Watches the messages of a starting node for one agent, whose gate is closed.

    Args:
        save: starts the early save.

    Attributes:
        in_use: whether a start hook has sent the agent a request.
    """

    def __init__(self, host: AgentHost, save: Callable[[], None]) -> None:
        self._host = host
        self._save = save
        self._order = host.port.bus.shared(StartOrder)
        self._sent_types: set[str] = set()  # of the messages that the hooks may have caused
        self._timer = host.port.bus.loop.call_later(SLOW_START_S, self._admit_durable_events)
        self._stop_watching = host.port.bus.hand_sealed_to(self._sent)
        self.in_use = False
        for worker in host.workers.values():
            if isinstance(worker.spec, RpcSpec) and worker.gate is not None:
                worker.reserved_for = self._queue

    def _queue(self, inbound: Inbound) -> bool:
        """Lets every request wait for the gate."""
        self._save_if_relayed(inbound)
        return True

    def _save_if_relayed(self, inbound: Inbound) -> bool:
        """Saves early if another node has sent a request on behalf of this node, and returns whether that is so."""
        is_relayed = inbound.frame.epoch != self._host.epoch and inbound.started_in(self._host.epoch)
        if is_relayed:
            self._save()
        return is_relayed

    def _sent(self, _subject: str, frame: Frame) -> None:
        if frame.answers:
            return
        from_hook = self._order.is_starting(frame.source)
        if from_hook or self._order.may_handle(frame.source, self._sent_types):
            self._sent_types.add(frame.type)
            for worker in self._host.workers.values():
                if full_name(worker.spec.type) == frame.type:
                    self._admit(worker, from_hook=from_hook)

    def _admit(self, worker: BehaviorWorker, *, from_hook: bool) -> None:
        spec = worker.spec
        if isinstance(spec, RpcSpec):
            if not from_hook or f"{TURNS_OF}{spec.name}" in self._host.workers:
                self._save()
            elif worker.gate is not None:
                self.in_use = True
                worker.reject_waiting("its node is starting")
                worker.reserved_for = self._is_from_hook
                worker.gate = None
        elif not spec.durable:
            worker.gate = None
            worker.resume()

    def _admit_durable_events(self) -> None:
        if self._host.unsaved is None or not self._host.running:
            return
        self._host.unsaved.begin_reading()
        for worker in self._host.workers.values():
            if not isinstance(worker.spec, RpcSpec) and not worker.spec.name.startswith(TURNS_OF):
                worker.gate = None
                worker.resume()

    def _is_from_hook(self, inbound: Inbound) -> bool:
        if self._save_if_relayed(inbound):
            return True
        return inbound.frame.epoch == self._host.epoch and self._order.is_starting(inbound.frame.source)

    def close(self) -> None:
        """Stops watching. All requests then wait for the agent's gate."""
        self._stop_watching()
        cancel(self._timer)
        for worker in self._host.workers.values():
            if worker.reserved_for is not None:
                worker.reserved_for = None
                worker.gate = self._host.gate
