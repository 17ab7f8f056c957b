"""Brings each request to the holder of its key.

The broker delivers a request to any copy. That copy forwards it, and the holder answers the caller directly. A request
is in only one place at a time: a copy takes a forwarded request back only if the broker reports that nobody received
it. While a partition has no holder, its requests wait, and their callers receive heartbeats.

During a deployment, only some copies may have a request's method. The request then waits at one of those copies, which
claims the keys of the copies with fewer methods.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, cast

from google.protobuf.message import DecodeError

from .._concurrency._tasks import OwnedTasks
from ..agents._agent_and_node_views import AgentView
from ..errors import AgentBusError, Busy, DeadlineExceeded, PayloadTooLarge, SchemaMismatch
from ..messaging._encoding._inbound_message import Inbound
from ..messaging._encoding._serialization import NotStarted, decode_frame, encode_frame, full_name
from ..runtime._behaviors._behavior_worker import answer
from ..transports._interface import Opened, Subscription
from ._codec import ForwardedRequest
from ._intake import LogIntake
from ._machine import Partition
from ._model import bucket_name, partition_of
from ._placement import CopyView, RunningCopy
from ._reads import CommittedReads
from ._workers import AWAITED_REMEDY, KeyedRequest, KeyedRequestWorker, RemovedMethod

CLOCK_SKEW_S = 2.0
EXPLAIN_S = 0.5
"""The request of a blocked key fails this long before its deadline, so that the caller receives the cause."""
EXPIRY_CHECKS_PER_S = 2000
"""A long queue is checked less often, so that time remains to serve it."""


class RequestRouter:
    """Routes the requests of one copy.

    Args:
        refusal: Returns an error if it is useless to wait for a holder.
        admit_nested: Returns whether a draining partition serves a request, and reopens the partition if so.

    Attributes:
        leaving: Whether this copy will hold no partitions, so that requests should wait at another copy.
    """

    def __init__(
        self,
        host: AgentView,
        view: CopyView,
        intake: LogIntake,
        reads: CommittedReads,
        held: Mapping[int, Partition],
        tasks: OwnedTasks,
        refusal: Callable[[], Exception | None],
        admit_nested: Callable[[Inbound, Partition], bool],
    ) -> None:
        self._admit_nested = admit_nested
        self._host = host
        self._bus = host.port.bus
        self._view = view
        self._intake = intake
        self._reads = reads
        self._held = held
        self._tasks = tasks
        self._refusal = refusal
        self.workers = {
            full_name(each.spec.type): each for each in host.workers.values() if isinstance(each, KeyedRequestWorker)
        }
        self._methods = {full_name(each.type): host.worker_of(each) for each in host.behaviors.rpc}
        self._waiting: dict[KeyedRequest, None] = {}
        self._next_expiry_s = 0.0
        self.leaving = False

    def _subject(self, epoch: int) -> str:
        return f"{self._bus.subjects.realm}.entity.{bucket_name(self._host.name)}.{epoch:x}"

    def listen(self) -> Subscription:
        """Subscribe to the requests that other copies forward."""
        return self._bus.listen(self._subject(self._bus.epoch), self._receive, full_name(ForwardedRequest))

    def probe(self, epoch: int) -> None:
        """Find out whether another copy still has its subscription."""
        with suppress(AgentBusError):
            self._host.port.notify(self._subject(epoch), ForwardedRequest(), partial(self._view.probe_failed, epoch))

    def accept(self, request: KeyedRequest) -> None:
        """Route a request that has just arrived."""
        frame = request.inbound.frame
        if frame.source and frame.deadlines_ms and not self._view.is_current(self._bus.loop.time()):
            # This copy may have been frozen, with the request in its socket.
            age_s = (self._bus.clock_us() - frame.time_us) / 1e6 - (self._bus.loop.time() - request.inbound.received_s)
            if 0 < frame.deadlines_ms[0] / 1000 < age_s - CLOCK_SKEW_S:
                request.worker.expire(request)
                return
        # Two copies with outdated views must not pass a request back and forth at full speed.
        self._route(request, may_forward=not request.forwarded)

    def _route(self, request: KeyedRequest, *, may_forward: bool = True) -> None:
        number = partition_of(request.key)
        partition = self._held.get(number)
        if partition is not None and (
            self._admit_nested(request.inbound, partition) if partition.draining else partition.active
        ):
            self._serve(request, partition)
            return
        target = self._target(number, request.inbound.frame.type)
        if not request.forwarded and request.is_broadcast:  # The holder has it too.
            self._pass_on(request)
        elif target and may_forward and not target.failed_probes and target.missed <= 2:
            self._forward(request, target.epoch)
        elif (error := self._refusal()) is not None:
            request.worker.counters.dropped += 1
            request.worker.close(request, error)
        else:
            self._waiting[request] = None

    def _target(self, number: int, kind: str) -> RunningCopy | None:
        """Return the copy to which a request for a partition should go, or None if it should wait here."""
        if (holder := self._view.holder(number)) is not None:
            if not holder.lacks(kind):
                return holder
            self._view.claim_keys()
        return self._view.successor_for(kind, or_standby=not self._host.running) if self.leaving else None

    def forward_unknown(self, inbound: Inbound) -> bool:
        """Pass requests for which this copy has no method to a copy that has one. Return False if there is none."""
        target = self._view.copy_with_method(inbound.frame.type)
        if target is None:
            return self._await_restart(inbound)

        def undelivered() -> None:
            if not self.forward_unknown(inbound):
                self._fail(inbound, SchemaMismatch(f"agent {self._host.name!r} has no @rpc for {inbound.frame.type}"))

        return self._send(inbound, target.epoch, undelivered, unadmitted=True)

    def _await_restart(self, inbound: Inbound) -> bool:
        """Let the caller repeat a request with an id if the last copy with its method may only be restarting."""
        kind = inbound.frame.type
        if not inbound.frame.cause(0).id_required or not self._view.has_answered_lately(kind, self._bus.loop.time()):
            return False
        text = f"the last copy of {self._host.name!r} with an @rpc for {kind} has stopped. Start that release again."
        self._fail(inbound, NotStarted(text))
        return True

    def _fail(self, inbound: Inbound, error: Exception) -> None:
        for index in range(len(inbound.frame.payloads)):
            answer(self._host, inbound, index, error)

    def _serve(self, request: KeyedRequest, partition: Partition) -> None:
        if not request.bypasses_lane:
            self._intake.order(request, partition)
        elif self._host.running and not self._host.holds_back:
            self._reads.start(request, partition)
        else:
            self._waiting[request] = None

    def retry_waiting(self, *, leaving: bool) -> None:
        """Route the requests that have no holder again."""
        self.leaving = leaving
        waiting = self._waiting
        self._waiting = {}
        for request in waiting:
            self._route(request)

    @property
    def has_request(self) -> bool:
        """Whether any request is waiting for a holder."""
        return bool(self._waiting)

    @property
    def has_local_request(self) -> bool:
        """Whether a request that this copy's own node has sent or caused is waiting for a holder."""
        return any(each.inbound.started_in(self._bus.epoch) for each in self._waiting)

    def take_back(self, partition: Partition) -> None:
        """Withdraw the requests that have not started from a partition that this copy is giving up."""
        queued = [request for lane in partition.lanes.values() for request in lane.requests]
        for request in queued:
            partition.lanes[request.key].remove_request(request)
        for request in (*queued, *self._intake.requests_for(partition)):
            self._intake.withdraw(request)
            self._waiting[request] = None

    def expire(self) -> None:
        """Forget the requests whose callers have stopped waiting."""
        if (now := self._bus.loop.time()) < self._next_expiry_s:
            return
        requests = [request for worker in self.workers.values() for request in worker.open]
        self._next_expiry_s = now + len(requests) / EXPIRY_CHECKS_PER_S
        for request in requests:
            if request.handling is not None:
                continue
            left_s = request.inbound.received_s + request.patience_s - now
            if left_s < 0 or request.abandoned:
                self.withdraw(request)
                request.worker.expire(request)
            elif left_s < EXPLAIN_S < request.patience_s / 4 and (error := self._blocked(request)):
                self.withdraw(request)
                request.worker.counters.expired += 1
                request.worker.close(request, error)

    def _blocked(self, request: KeyedRequest) -> DeadlineExceeded | None:
        """Return the error for a request whose key is waiting for a retry, or for a holder with the method."""
        kind = request.inbound.frame.type
        if (holder := self._view.holder(partition_of(request.key))) and holder.lacks(kind):
            return DeadlineExceeded(
                f"the request did not run, because key {request.key!r} of {self._host.name!r} belongs to the copy on "
                f"node {holder.node!r}, which has no @rpc for {kind}. Finish the deployment."
            )
        if request.bypasses_lane:
            return None
        key = request.key
        partition = self._held.get(partition_of(key))
        if not partition or not (lane := partition.lanes.get(key)):
            return None
        if lane.events and isinstance(lane.events[0].targets[key][0], RemovedMethod):
            return DeadlineExceeded(
                f"the request did not run, because key {key!r} of {self._host.name!r} is blocked by an event that only "
                f"a stopped release handles. {AWAITED_REMEDY}"
            )
        if not lane.history.begun or lane.history.running:
            return None
        return DeadlineExceeded(
            f"the request did not run, because key {key!r} of {self._host.name!r} is blocked by an event or a reminder "
            f"that has failed {lane.history.begun} times. The log of node {self._host.node!r} shows the error, "
            "and `agentbus entity skip` unblocks the key."
        )

    def withdraw(self, request: KeyedRequest) -> None:
        """Remove a request from the queue in which it waits."""
        self._waiting.pop(request, None)
        self._intake.withdraw(request)
        partition = self._held.get(partition_of(request.key))
        if partition and (lane := partition.lanes.get(request.key)) and request in lane.requests:
            lane.remove_request(request)

    def _pass_on(self, request: KeyedRequest) -> None:
        request.worker.counters.received -= 1  # The holder counts it.
        request.worker.close(request)

    def _forward(self, request: KeyedRequest, epoch: int) -> None:
        if self._send(request.inbound, epoch, partial(request.worker.take_in, request.inbound, forwarded=True)):
            self._pass_on(request)
        else:
            self._waiting[request] = None

    def _send(self, inbound: Inbound, epoch: int, take_back: Callable[[], None], *, unadmitted: bool = False) -> bool:
        """Send a frame to another copy, or return False. `take_back` is called if nobody has received the frame."""
        port = self._host.port
        wire = ForwardedRequest(frame=encode_frame(inbound.frame), subject=inbound.subject, reply=inbound.reply)
        wire.unadmitted = unadmitted
        wire.foreign = inbound.foreign
        wire.waited_s = self._bus.loop.time() - inbound.received_s
        if (opened := inbound.opened) is not None:
            signer = wire.signer
            signer.key = opened.key
            signer.role = opened.role
            signer.node = opened.node
            signer.number = opened.number
            signer.issued_us = opened.issued_us

        def undelivered() -> None:
            self._view.probe_failed(epoch)
            take_back()

        async def forward_large() -> None:
            try:
                await port.put_large(self._subject(epoch), wire, 0, "")
            except AgentBusError as error:
                self._fail(inbound, error)

        try:
            port.notify(self._subject(epoch), wire, undelivered)
        except PayloadTooLarge:
            self._tasks.spawn(forward_large(), f"{self._host.name}: forward a request")
        except AgentBusError:
            return False
        return True

    def _receive(self, carrier: Inbound) -> None:
        # JetStream delivers to any reply subject, but such a message has another subject, which the signature covers.
        from_copy = (carrier.frame.source, carrier.subject) == (self._host.name, self._subject(self._bus.epoch))
        if not from_copy or not carrier.frame.payloads[0]:
            return
        try:
            wire = ForwardedRequest.FromString(carrier.frame.payloads[0])
            frame = decode_frame(wire.frame)
        except (DecodeError, SchemaMismatch) as error:
            self._bus.refuse(carrier.subject, SchemaMismatch(f"not a forwarded request: {error}"))
            return
        inbound = Inbound(
            frame, wire.subject, wire.reply, carrier.received_s - wire.waited_s, cast("Any", wire.foreign)
        )
        if (signer := wire.signer).key:
            inbound.opened = Opened(
                frame.source,
                frame.epoch,
                signer.number,
                key=signer.key,
                issued_us=signer.issued_us,
                role=signer.role,
                node=signer.node,
            )
        if wire.unadmitted and frame.type in self._methods:
            self._methods[frame.type].offer(inbound)
        elif (worker := self.workers.get(frame.type)) is not None:
            worker.take_in(inbound, forwarded=True)
        else:
            text = (
                f"the copy of {self._host.name!r} that holds this key has no @rpc for {frame.type}. Upgrade all copies."
            )
            answer(self._host, inbound, 0, Busy(text))
