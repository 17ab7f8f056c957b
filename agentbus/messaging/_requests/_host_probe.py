"""Finds out whether an agent's name has only one host, so that messages to the name may share a frame.

The broker gives a whole frame to one random host. A batch is therefore split, unless the name is known to have one
host. Replies cannot show that, because a slow copy replies late and `send` has no reply. A node that sends large bursts
to a name therefore also sends it a few pings each second, and checks whether the same node answers all of them.
`_frame_sharing` makes an exception for sustained requests with quick replies.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf

from ...errors import AgentBusError, DeadlineExceeded
from ._pending_calls import CallRegistry
from ._ping import PingCall
from ._request_call import RequestCall

PINGS = 16
"""The number of pings in a probe. One of two hosts receives all of them in one of 32,768 probes."""
PERIOD_S = 1.0
MIN_MESSAGES = 128
"""A name is probed in each `PERIOD_S` in which its batches have this many messages. Fewer do not justify the pings."""
VALID_S = 2.0
"""Seconds from the start of a probe for which its result is used."""
REFUSED_S = 600.0
"""Seconds without probes after the broker or the receiver has refused a ping."""
MAX_NAMES = 4096

SendPing = Callable[[RequestCall], None]


class HostProbe:
    """The probes of one name."""

    def __init__(self, calls: CallRegistry, name: str) -> None:
        self._calls, self._name, self._loop = calls, name, asyncio.get_running_loop()
        self._period_end_s = self._single_until_s = self._paused_until_s = self._started_s = -inf
        self._several_until_s = -inf
        self._messages = self._unanswered = 0
        self._epochs: set[int | None] = set()  # None stands for a failed ping
        self._split_types: set[str] = set()  # from the last complete probe
        self._next_split_types: set[str] = set()

    def has_one_host(self, ping: SendPing, messages: int) -> bool:
        """Count a batch of `messages`, start a probe if one is due, and return the current result."""
        now = self._loop.time()
        if now >= self._period_end_s:
            self._period_end_s, self._messages = now + PERIOD_S, 0
        before, self._messages = self._messages, self._messages + messages
        if before < MIN_MESSAGES <= self._messages and not self._unanswered and now >= self._paused_until_s:
            self._started_s, self._unanswered, self._epochs = now, PINGS, set()
            self._loop.call_soon(self._send, ping)  # The caller is in the middle of sending a batch.
        return now < self._single_until_s

    def allows_sharing(self, type_name: str) -> bool:
        """Return whether the name is known to have several hosts, which accept shared frames of this type.

        A host may return the requests of such a frame. A lone host must not, because they would lose their order.
        """
        if type_name in self._split_types:
            return False
        return self._loop.time() < self._several_until_s

    def _send(self, ping: SendPing) -> None:
        for _ in range(PINGS):
            ping(PingCall(self._loop.create_future(), self._name, self, VALID_S))

    def answered(self, call: PingCall, error: AgentBusError | None) -> None:
        """See `PingListener`."""
        call.end()
        self._calls.remove(call)
        if error is not None and not error.retryable and not isinstance(error, DeadlineExceeded):
            self._paused_until_s = self._loop.time() + REFUSED_S
        self._unanswered -= 1
        self._epochs.add(self._calls.sender_epoch if error is None else None)
        self._next_split_types.update(call.split_types)
        if not self._unanswered:
            self._split_types = self._next_split_types
            self._next_split_types = set()
            self._several_until_s = self._started_s + VALID_S if len(self._epochs - {None}) > 1 else -inf
        if error is not None or len(self._epochs) > 1:
            self._single_until_s = -inf
        elif not self._unanswered:
            self._single_until_s = self._started_s + VALID_S


class HostProbes:
    """The probes that all senders of one node share."""

    def __init__(self, calls: CallRegistry) -> None:
        self._calls = calls
        self._probes: dict[str, HostProbe] = {}

    def of(self, name: str) -> HostProbe:
        """Return the probe of a name. Beyond `MAX_NAMES`, the oldest is forgotten."""
        if name not in self._probes:
            if len(self._probes) >= MAX_NAMES:
                del self._probes[next(iter(self._probes))]
            self._probes[name] = HostProbe(self._calls, name)
        return self._probes[name]
