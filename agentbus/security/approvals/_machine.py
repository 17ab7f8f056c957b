"""The state machine of approvals, which tracks pending calls and decides their outcome, and its settings.

::

    pending -- Answered, yes --> approved; pending until a second person agrees, if the approval is `two_of` several
            -- Answered, no ---> refused
            -- Tick, too late -> expired
            -- Gone -----------> withdrawn

A call is decided once. An answer counts only for a pending call that it matches in every detail. Two approvers must
have different keys and names, and must give different approvals. At most `pending` calls wait beside those of durable
turns, and at most `remembered` decided calls are remembered.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass, fields, replace
from heapq import heappop, heappush
from itertools import count
from typing import Annotated

from ..._support._validation import FINITE, THRESHOLD, Above, AtLeast, check_settings
from ...approvals import names_of
from ...users import NO_CLAIM
from ._model import (
    Agreed,
    Answered,
    Asked,
    AskedAgain,
    Call,
    Decided,
    Effect,
    Event,
    Gone,
    Outcome,
    Refusal,
    Subject,
    Why,
)

ROUNDING_S = 0.01
"""The difference that converting a stored deadline to the monotonic clock can make."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ApprovalsConfig:
    """Timeouts and limits for calls that wait for a person.

    Attributes:
        wait_s: The longest wait, unless the requester stops earlier.
        keep_s: How long a model's tool call, or an answer without a waiting requester, is stored.
        pending: The maximum number of pending calls. Further calls fail with `Busy`.
        pending_each: The same limit for one sender.
        stored: The maximum number of pending tool calls of durable turns, to which the other two limits do not apply.
        remembered: How many decided calls are remembered, to recognize second answers.
        skew_s: How far a person's clock may differ.
    """

    wait_s: Annotated[float, Above(0), FINITE] = 300.0
    keep_s: Annotated[float, AtLeast(1), FINITE] = 86_400.0
    pending: Annotated[int, AtLeast(1), THRESHOLD] = 1024
    pending_each: Annotated[int, AtLeast(1), THRESHOLD] = 128
    stored: Annotated[int, AtLeast(1), THRESHOLD] = 10_000
    remembered: Annotated[int, AtLeast(1)] = 1024
    skew_s: Annotated[float, Above(0), FINITE] = 60.0

    def __post_init__(self) -> None:
        check_settings(self)


class PendingApprovals:
    """The pending and recently decided calls of one `Approvals` agent."""

    def __init__(self, config: ApprovalsConfig | None = None) -> None:
        self._config = config or ApprovalsConfig()
        self._pending: dict[str, Call] = {}
        self._of_sender: Counter[str] = Counter()  # without the calls of durable turns
        self._positions: dict[str, int] = {}  # The numbers of the pending calls, which rise in their order.
        self._numbers = count(1)
        self._deadlines: list[tuple[float, int, str]] = []  # A heap, which may contain outdated entries.
        self._decided: OrderedDict[str, Decided] = OrderedDict()
        self._agreed: dict[str, list[Answered]] = {}  # Approvals that wait for a second person, by call id.

    def __len__(self) -> int:
        return len(self._pending)

    def __iter__(self) -> Iterator[Call]:
        """Iterate over the pending calls, oldest first."""
        return iter(tuple(self._pending.values()))

    def get(self, id: str) -> Call | None:  # noqa: A002 - as everywhere here
        """Return the pending call with this id."""
        return self._pending.get(id)

    def after(self, position: int) -> list[tuple[int, Call]]:
        """Return the pending calls after a position, each with its own position. The first position is 1."""
        return [(at, self._pending[call_id]) for call_id, at in self._positions.items() if at > position]

    def forget(self, call_id: str, *, unless_decided: bool = False) -> None:
        """Remove a call without an outcome, so that it can be submitted again."""
        if call_id in self._pending:
            self._remove(self._pending[call_id])
        if not unless_decided:
            self._decided.pop(call_id, None)

    def agreed(self, id: str) -> tuple[str, ...]:  # noqa: A002
        """Return the people who have approved a call that still needs a second approval."""
        return tuple(yes.by for yes in self._agreed.get(id, ()))

    def retract(self, id: str, key: bytes) -> None:  # noqa: A002
        """Discard a person's approval of a call that still needs a second approval."""
        if id in self._agreed:
            self._agreed[id] = [yes for yes in self._agreed[id] if yes.key != key]

    def next_deadline(self) -> float | None:
        """Return the time at which the next call expires, or None if no call is pending."""
        while self._deadlines:
            until_s, _, call_id = self._deadlines[0]
            if call_id in self._pending and self._pending[call_id].until_s == until_s:
                return until_s
            heappop(self._deadlines)
        return None

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Apply an event and return its effects. `now` is in seconds of a monotonic clock."""
        if isinstance(event, Asked):
            return self._asked(event.call, now)
        if isinstance(event, Answered):
            return [self._answered(event, now)]
        if isinstance(event, AskedAgain):
            self._put(replace(self._pending[event.id], until_s=event.until_s))
            return []
        if isinstance(event, Gone):
            call = self._pending.get(event.id)
            if call is not None and call.of_turn and call.until_s <= now + ROUNDING_S:  # Its turn noticed that first.
                return [self._decide(call, Outcome.EXPIRED, "nobody answered in time")]
            return [self._decide(call, Outcome.WITHDRAWN, event.why)] if call is not None else []
        due: dict[str, Call] = {}
        while (until_s := self.next_deadline()) is not None and until_s <= now:
            call_id = heappop(self._deadlines)[2]
            due[call_id] = self._pending[call_id]
        oldest_first = sorted(due, key=self._positions.__getitem__)
        return [self._decide(due[call_id], Outcome.EXPIRED, "nobody answered in time") for call_id in oldest_first]

    def _put(self, call: Call) -> None:
        self._pending[call.about.id] = call
        position = self._positions.setdefault(call.about.id, next(self._numbers))
        heappush(self._deadlines, (call.until_s, position, call.about.id))
        if len(self._deadlines) > 2 * len(self._pending):
            self._deadlines = sorted((each.until_s, at, each.about.id) for at, each in self.after(0))

    def _asked(self, call: Call, now: float) -> list[Effect]:
        if call.about.id in self._pending or call.about.id in self._decided:
            return [Refusal(Why.DECIDED, f"call {call.about.id} was submitted before")]
        if not call.of_turn and (total := self._of_sender.total()) >= self._config.pending:
            return [Refusal(Why.FULL, f"{total} calls wait for approval already")]
        if not call.of_turn and self._of_sender[call.sender] >= self._config.pending_each:
            theirs = self._of_sender[call.sender]
            return [
                Refusal(Why.FULL, f"{theirs} calls of {call.sender or 'foreign clients'} wait for approval already")
            ]
        self._put(call)
        if not call.of_turn:
            self._of_sender[call.sender] += 1
        if call.until_s <= now:
            return [self._decide(call, Outcome.EXPIRED, "its requester has stopped waiting")]
        return []

    def _answered(self, event: Answered, now: float) -> Effect:
        answer, about = event.answer, event.answer.about
        call = self._pending.get(about.id)
        if call is None:
            before = self._decided.get(about.id)
            if before is None:
                return Refusal(Why.UNKNOWN, f"no call {about.id} waits here")
            if before.outcome is Outcome.EXPIRED:
                return Refusal(Why.LATE, f"call {about.id}: too late, the call had expired")
            who = f" by {before.by}" if before.by else ""
            return Refusal(Why.DECIDED, f"call {about.id} was {before.outcome.value} before{who}")
        if wrong := _differences(about, call.about):
            return Refusal(Why.MISMATCH, f"call {about.id}: this was signed for another {', '.join(wrong)}")
        if call.until_s <= now:  # The next tick reports the expiry.
            return Refusal(Why.LATE, f"call {about.id}: too late, the call has expired")
        skew_us = self._config.skew_s * 1e6
        asked_us = min(call.asked_us, event.now_us)  # The clock may have been ahead when the call was made.
        if not asked_us - skew_us <= answer.at_us <= event.now_us + skew_us:
            text = f"call {about.id}: signed before it was asked, or in the future. Check your clock."
            return Refusal(Why.CLOCK, text)
        if not answer.approved:
            return self._decide(call, Outcome.REFUSED, answer.reason, event.by)
        if len(names_of(about.approval)) > 1:
            return self._agree(call, event)
        return self._decide(call, Outcome.APPROVED, answer.reason, event.by)

    def _agree(self, call: Call, event: Answered) -> Effect:
        """Handle an approval of a call that needs two people."""
        before = self._agreed.setdefault(call.about.id, [])
        if any(yes.by == event.by or yes.key == event.key for yes in before):
            return Refusal(
                Why.DECIDED, f"call {call.about.id}: {event.by} has already approved, so another person must approve"
            )
        other = next((yes for yes in before if len(yes.names | event.names) > 1), None)
        if other is None:
            before.append(event)
            return Agreed(call, event.by)
        reasons = "; ".join(filter(None, (other.answer.reason, event.answer.reason)))
        return self._decide(call, Outcome.APPROVED, reasons, f"{other.by} and {event.by}")

    def _remove(self, call: Call) -> None:
        del self._pending[call.about.id]
        del self._positions[call.about.id]
        self._agreed.pop(call.about.id, None)
        if not call.of_turn:
            self._of_sender[call.sender] -= 1
            if not self._of_sender[call.sender]:
                del self._of_sender[call.sender]

    def _decide(self, call: Call, outcome: Outcome, reason: str, by: str = "") -> Decided:
        self._remove(call)
        decided = Decided(call=call, outcome=outcome, reason=reason, by=by)
        self._decided[call.about.id] = decided
        if len(self._decided) > self._config.remembered:
            self._decided.popitem(last=False)
        return decided


def _differences(signed: Subject, call: Subject) -> list[str]:
    """Return the names of the fields that differ. Answers that earlier releases have stored name no user."""
    call = replace(call, user=None if signed.user is None else call.user or NO_CLAIM)
    return [field.name for field in fields(call) if getattr(signed, field.name) != getattr(call, field.name)]
