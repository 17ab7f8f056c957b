"""Send and receive the messages of the replication protocol on the bus."""

from __future__ import annotations

from contextlib import suppress
from typing import Protocol

from google.protobuf.message import Message

from ..._lowlevel import Port
from ..._lowlevel.frames import Inbound
from ...errors import AgentBusError, SchemaMismatch
from ...faults import PEER_EVENT_KIND_FAILED, PEER_EVENT_KIND_LEFT, PEER_EVENT_KIND_SUSPECTED, PeerEvent
from ...transports._interface import Subscription
from ._codec import (
    QUERY,
    REPORT,
    REQUEST,
    decode_ask,
    decode_report,
    decode_want,
    encode_ask,
    encode_report,
    encode_want,
)
from ._model import InventoryQuery, ReplicaRequest, Report

PEER_EVENT: str = PeerEvent.DESCRIPTOR.full_name
SENDERS = 10_000
"""The number of nodes whose last message is remembered."""


class ReplicaListener(Protocol):
    """Receives decoded replication messages. `inbox` is always the inbox of the sender."""

    def asked(self, inbox: str, ask: InventoryQuery, store: str) -> None:
        """Handle a query from a node of `store`. If `ask.inbox` is empty, the query went to all nodes."""
        ...

    def reported(self, inbox: str, report: Report) -> None:
        """Handle a reply."""
        ...

    def wanted(self, want: ReplicaRequest) -> None:
        """Handle a request for replicas. `want.inbox` is the inbox of the sender."""
        ...

    def changed(self, gone: str) -> None:
        """Handle an event of `Membership`. `gone` is the inbox of a node that has gone, or empty after a join."""
        ...


class ReplicaProtocol:
    """The replication endpoint of one node. It checks and decodes incoming messages, and passes them to `listener`."""

    def __init__(self, port: Port, listener: ReplicaListener) -> None:
        self._port = port
        self._bus = port.bus
        self._listener = listener
        self._senders: dict[str, Inbound] = {}
        self._subscriptions: list[Subscription] = []

    def open(self) -> None:
        """Subscribe to the protocol's messages. The bus must be open."""
        bus, subjects = self._bus, self._bus.subjects
        self._subscriptions = [
            bus.listen(subjects.all(QUERY), self.asked_all, QUERY),
            # Use a separate queue group. Otherwise the guard would reject the event as a replay at the second listener.
            bus.listen(subjects.event(PEER_EVENT, bus.name), self._changed, PEER_EVENT, "replicas"),
        ]
        bus.hear(QUERY, self._asked)
        bus.hear(REPORT, self._reported)
        bus.hear(REQUEST, self._requested)

    def close(self) -> None:
        for subscription in self._subscriptions:
            subscription.unsubscribe()

    def last(self, inbox: str) -> Inbound | None:
        """The last message of a node."""
        return self._senders.get(inbox)

    # -- sending ---------------------------------------------------------------------------------------------------

    def ask(self, ask: InventoryQuery, store: str) -> None:
        """Sends a question, as a node of `store`."""
        self._send(ask.inbox or self._bus.subjects.all(QUERY), encode_ask(ask, store))

    def want(self, want: ReplicaRequest) -> None:
        """Send a request for replicas."""
        self._send(want.inbox, encode_want(want))

    def report(self, inbox: str, report: Report) -> None:
        """Send a reply."""
        self._send(inbox, encode_report(report))

    def _send(self, subject: str, message: Message) -> None:
        with suppress(AgentBusError):  # Without a connection, the message counts as unanswered.
            self._port.notify(subject, message, _nobody)

    # -- receiving -------------------------------------------------------------------------------------------------

    def _is_acceptable(self, inbound: Inbound) -> bool:
        """Return whether a message comes from another node, and is signed if the realm requires that."""
        inbox = inbound.inbox
        if not self._bus.subjects.is_inbox(inbox) or inbox == self._bus.inbox:
            return False
        if self._bus.guard is not None and inbound.opened is None:
            return False
        self._senders.pop(inbox, None)
        if len(self._senders) >= SENDERS:
            del self._senders[next(iter(self._senders))]
        self._senders[inbox] = inbound
        return True

    def asked_all(self, inbound: Inbound) -> None:
        """Handle a query that was sent to all nodes."""
        try:
            self._take(inbound, "")
        except SchemaMismatch as error:
            self._bus.refuse(inbound.subject, error)

    def _asked(self, inbound: Inbound) -> None:
        self._take(inbound, self._bus.inbox)

    def _take(self, inbound: Inbound, to: str) -> None:
        if self._is_acceptable(inbound):
            for payload in inbound.frame.payloads:
                number, store, keys = decode_ask(payload)
                self._listener.asked(inbound.inbox, InventoryQuery(number, keys, to), store)

    def _reported(self, inbound: Inbound) -> None:
        if self._is_acceptable(inbound):
            for payload in inbound.frame.payloads:
                self._listener.reported(inbound.inbox, decode_report(payload))

    def _requested(self, inbound: Inbound) -> None:
        if self._is_acceptable(inbound):
            for payload in inbound.frame.payloads:
                number, items = decode_want(payload)
                self._listener.wanted(ReplicaRequest(number, inbound.inbox, items))

    def _changed(self, inbound: Inbound) -> None:
        for payload in inbound.frame.payloads:
            event = PeerEvent.FromString(payload)
            if event.kind != PEER_EVENT_KIND_SUSPECTED:
                gone = event.kind in (PEER_EVENT_KIND_FAILED, PEER_EVENT_KIND_LEFT)
                self._listener.changed(self._bus.inbox_of(event.node, event.epoch) if gone else "")


def _nobody() -> None:
    """Ignore that a message had no recipient. The node has gone, or this node is alone."""
