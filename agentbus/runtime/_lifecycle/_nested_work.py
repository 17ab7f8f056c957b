"""Lets a draining singleton or checkpointed agent run the turns and the jobs for which its own handlers wait.

Only the successor could start that work otherwise, and the successor waits for those handlers. `_nested_calls` decides
which messages a handler is waiting for.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import TYPE_CHECKING, cast

from ..._support._subjects import expand_topic
from ...agents._behavior_specs import TURNS_OF, PolicySpec
from ...bidding._codec import CALL
from ...bidding._job_records import JobRecords
from ...errors import NoResponders
from ...messaging._encoding._inbound_message import Inbound
from ...messaging._encoding._serialization import full_name
from ...transports._interface import Consumption
from .._behaviors._behavior_worker import BehaviorWorker, answer
from .._durable._durable_consumer import DurableConsumer
from .._durable._worker_check import is_durable_worker
from .._jobs._award_inbox import AwardInbox
from ._singleton_runner import SingletonRunner

if TYPE_CHECKING:
    from .._durable._durable_worker import DurableWorker
    from .._jobs._bidder import Bidder


class NestedTurns:
    """Fetches the turns of a behavior again for as long as one of its open requests is awaited.

    The broker delivers turns in order, so earlier turns may start too. The successor continues those that do not end.
    """

    def __init__(self, runner: SingletonRunner, is_awaited: Callable[[Inbound], bool]) -> None:
        self._runner = runner
        self._is_awaited = is_awaited
        self._consumptions: dict[DurableWorker, list[Consumption]] = {}

    async def update(self) -> None:
        """Start and stop the fetching. Raises the errors of the storage."""
        runner = self._runner
        for spec in runner.behaviors.rpc:
            turns = runner.workers.get(TURNS_OF + spec.name)
            if not is_durable_worker(turns):
                continue
            requests = [inbound for _, inbound, _ in runner.worker_of(spec).runs() if inbound is not None]
            if not (runner.running and any(map(self._is_awaited, requests))):
                self._stop(turns)
            elif turns not in self._consumptions:
                topic = expand_topic(turns.on_spec.topic, node=runner.node, agent=runner.name)
                node = runner._node  # pyright: ignore[reportPrivateUsage]
                consumer = DurableConsumer(runner.port.bus, node, turns.on_spec, topic, turns)
                self._consumptions[turns] = await consumer.begin()

    def _stop(self, turns: DurableWorker) -> None:
        for consumption in self._consumptions.pop(turns, ()):
            consumption.stop()

    def close(self) -> None:
        """Stop fetching the turns of all behaviors."""
        for turns in list(self._consumptions):
            self._stop(turns)


@contextmanager
def bidding_for_nested_jobs(runner: SingletonRunner, is_awaited: Callable[[Inbound], bool]) -> Generator[None]:
    """Pass the awaited calls for proposals, and the orders that follow them, to the agent's stopped bidders."""
    bus = runner.port.bus
    inbox = bus.shared(AwardInbox)
    known = bus.shared(JobRecords).bidders
    specs = [each for each in runner.behaviors.rpc if isinstance(each, PolicySpec) and runner.running]
    bidders = [cast("Bidder", known[runner.name, each.name]) for each in specs]

    def called(bidder: Bidder, worker: BehaviorWorker, inbound: Inbound) -> None:
        if is_awaited(inbound) and (admitted := worker.admit(inbound)) is not None:
            inbox.join(runner.port, decided)
            bidder.called(admitted)

    def decided(inbound: Inbound, index: int) -> None:
        if inbound.frame.type == CALL and not is_awaited(inbound):
            answer(runner, inbound, index, NoResponders(f"agent {runner.name!r} is stopping"))
        elif not any(bidder.decided(inbound, index) for bidder in bidders):
            bidders[0].refuse(inbound, index)

    with ExitStack() as stack:
        for spec, bidder in zip(specs, bidders, strict=True):
            subject = bus.subjects.call(full_name(spec.type))
            hear = partial(called, bidder, runner.worker_of(spec))
            routes = runner._node.routes  # pyright: ignore[reportPrivateUsage]
            routes.join(subject, CALL, hear)
            stack.callback(routes.leave, subject, hear)
            stack.callback(inbox.leave, runner.name)
            stack.callback(bidder.stop)
        yield
