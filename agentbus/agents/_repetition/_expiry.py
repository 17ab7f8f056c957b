"""Finds the time after which a repetition of recorded calls could take effect again, because a receipt has expired.

An ordinary request handler or a job keeps no receipt, but its own messages leave receipts, and its record expires too.
Such receivers therefore count as having the default retention. So does an event whose position is not recorded.
"""

from __future__ import annotations

from typing import NamedTuple

from ...messaging._durable._receipt_expiry import RENEWAL_SHARE, RetentionProbe
from ...messaging._durable._records._codec import DEFAULT_RECEIPT_S, decode_former_sent
from ...messaging._encoding._serialization import Pace
from ...messaging._ports._sending_port import Port
from ._model import RecordedCall
from ._work_records import WorkRecords

MESSAGE_VERBS = frozenset({"request", "stream", "gather", "delegate", "publish", "submit"})


class CallExpiry(NamedTuple):
    """The Unix time at which a receipt expires, and a description of its call."""

    time_s: float
    call: str


async def first_expiry(port: Port, work: WorkRecords) -> CallExpiry | None:
    """Return the expiry of the first receipt, or None if no repetition depends on a receipt."""
    calls = [
        call for call in work.calls() if call.has_effect and not call.sequence and call.route.verb in MESSAGE_VERBS
    ]
    targets = [(call, receiver) for call in calls for receiver in _receivers(call) or [""]]
    reports = await port.bus.shared(RetentionProbe).reports(port, {receiver for _, receiver in targets if receiver})
    expiries = [_expiry(call, reports.get(receiver), work.forced_s) for call, receiver in targets]
    for time_s in decode_former_sent(work.former_letter or b"").expiries_s:
        renewed_s = time_s if time_s > work.forced_s else work.forced_s + DEFAULT_RECEIPT_S
        expiries.append(CallExpiry(renewed_s, "a message of an earlier version of agentbus"))
    return min(expiries, default=None)


def _receivers(call: RecordedCall) -> list[str]:
    """Return the known receivers. `Route.to` of a stream starts with "all" or "team" if it has several words."""
    if call.receiver:
        return [call.receiver]
    names = call.route.to.split(" ") if call.route.verb in ("request", "gather", "stream") else []
    if call.route.verb == "stream" and len(names) > 1:
        names = names[1:] if names[0] == "all" else []
    return [name for name in names if name not in ("", "*")]


def _expiry(call: RecordedCall, report: Pace.Receipts | None, forced_s: float) -> CallExpiry:
    keep_s = DEFAULT_RECEIPT_S
    renewed_until_s = 0.0
    if report is not None and call.route.name in report.entity_types:
        # A failed handler of an entity leaves no receipt, and its own requests are not rolled back.
        keep_s = report.entity_s if call.answered_s else min(keep_s, report.entity_s)
        if call.answered_s and not call.route.id:
            renewed_until_s = call.answered_s + RENEWAL_SHARE * keep_s
    time_s = max(call.period.end_s + keep_s, renewed_until_s)
    route = call.route._replace(to=call.receiver or call.route.to)
    return CallExpiry(time_s if time_s > forced_s else forced_s + keep_s, str(route))
