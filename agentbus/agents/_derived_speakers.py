"""Senders that send on behalf of a node or a context, and add fields to the cause of each message."""

from __future__ import annotations

from .. import _upward as upward
from ..messaging._encoding._caller_scope import CallerScope
from ..messaging._encoding._serialization import Cause
from ..messaging._ports._sending_port import Port
from ..peers import PeerView
from ._attempts import AutomaticIds
from ._request_and_gather import Speaker


class TracedSender(Speaker):
    """Sends the messages of a node with a traceparent. See `Node.with_trace`."""

    __slots__ = ("_node", "_trace")

    def __init__(self, node: Speaker, traceparent: str) -> None:
        self._node = node
        self._trace = traceparent

    def _port(self) -> Port:
        return self._node._port()

    def _peers(self) -> PeerView:
        return self._node._peers()

    def _logger(self) -> upward.FilteringBoundLogger:
        return self._node._logger()

    def _cause(self) -> tuple[int, Cause | str]:
        return 0, self._trace


class TaggedSpeaker(Speaker):
    """Sends messages on behalf of a node or a context.

    Args:
        tab, calling_key: The fields of `Cause` to set in each request. Without either, the speaker does not inherit
            the context's deadline, so it can finish work, such as a payment, after that deadline. It also works
            while its node is stopping.
    """

    __slots__ = ("_calling_key", "_is_tagged", "_kept_port", "_speaker", "_tab")

    def __init__(self, speaker: Speaker, tab: str = "", *, calling_key: str = "") -> None:
        self._speaker = speaker
        self._tab = tab
        self._calling_key = calling_key
        self._is_tagged = bool(tab or calling_key)
        self._kept_port = None if self._is_tagged else speaker._port()

    def _port(self) -> Port:
        if self._kept_port is None or self._kept_port.bus.closed:
            return self._speaker._port()
        return self._kept_port

    def _peers(self) -> PeerView:
        return self._speaker._peers()

    def _logger(self) -> upward.FilteringBoundLogger:
        return self._speaker._logger()

    def _cause(self) -> tuple[int, Cause | str]:
        hops, cause = self._speaker._cause()
        if not self._is_tagged:
            return hops, cause
        if isinstance(cause, str):
            cause = Cause(trace=cause)
        return hops, cause._replace(tab=self._tab, calling_key=self._calling_key)

    def _automatic_ids(self) -> AutomaticIds | None:
        return self._speaker._automatic_ids() if self._is_tagged else None

    def _caller_scope(self) -> CallerScope:
        return self._speaker._caller_scope()

    def _began_before_migration(self) -> bool:
        return self._speaker._began_before_migration()

    def _remaining_s(self) -> float | None:
        return self._speaker._remaining_s() if self._is_tagged else None
