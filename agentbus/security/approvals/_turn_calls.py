"""The approvals of durable turns. Each belongs to the key of one call, and nobody waits for it in memory.

The stored call is the source of truth, and changes only by compare-and-set::

    open -- enough answers --> decided -- the turn asks again --> used (if approved)
    used -- a call that is not repeatable asks again --> open, with a new id
    not denied -- a new release asks another question --> open, with a new id
    any -- the turn ends --> deleted, unless the turn failed after the call was approved or denied

A watch keeps the list of pending calls in sync with the storage. A decided call wakes its turn, also after a restart.

The calls are stored beside those of other requests, as `KeptCall` messages with a `turn`. A used call has its answers
in `used_answers`, and its `until_us` is 0.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count, islice
from weakref import WeakValueDictionary

from ..._concurrency._tasks import wait_for_event
from ..._turns._codec import TurnWoken, WakeTurn
from ..._turns._end_notices import FAILED, end_notice_key
from ...agents._handler_context import Context
from ...approvals import Question, RepetitionRefused, SubmittedCall, TurnCall, UndecidedCall
from ...errors import AgentBusError, Busy, Conflict, Refused, error_text
from ...storage import Delete, Entry
from ...storage._bucket_reserve import using_reserve
from ...storage._store_access import read_confirmed
from ._call_store import MARKER_S, KnownCall
from ._codec import AnswerRequest, KeptCall, decode_kept
from ._machine import ApprovalsConfig, PendingApprovals
from ._model import Call, Decided, Outcome
from ._pending_call_conversion import call_for, error_of, facts, is_about
from ._persistence import AT_ONCE, ApprovalRecovery

RETRY_S = 2.0
REMEMBERED_ENDS = 65_536
ENDED = "its turn has ended"


class TurnApprovals:
    """Stores, lists and uses the approvals of durable turns for one `Approvals` agent.

    Args:
        on_listed: Called with each call that becomes pending here.
        withdraw: Ends a pending call with a reason, and publishes that.

    Attributes:
        places: The storage keys of the calls that are pending here, by call id.
        answering: The locks that order the answers to one call, by call id.
    """

    def __init__(
        self,
        ctx: Context,
        config: ApprovalsConfig,
        docket: PendingApprovals,
        recovery: ApprovalRecovery,
        on_listed: Callable[[Call], None],
        withdraw: Callable[[str, str], None],
    ) -> None:
        self.places: dict[str, str] = {}
        self.answering: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._ctx = ctx
        self._config = config
        self._docket = docket
        self._recovery = recovery
        self._store = recovery.shelf
        self._on_listed = on_listed
        self._withdraw = withdraw
        self._creating = 0  # calls that count against the limit, and are not listed yet
        self._of_turn: dict[str, list[str]] = {}  # storage keys, by the key of their turn's end notice
        self._of_call: dict[tuple[str, str], str] = {}  # storage keys, by `KnownCall.identity`
        self._ended: OrderedDict[str, bool] = OrderedDict()  # whether a turn has failed, by its end notice
        self._due: dict[str, str] = {}  # storage keys for `_follow_up`, each with the reason of a withdrawal, if any
        self._failed: dict[str, str] = {}  # the same after a failure, so that an absent agent delays no other
        self._has_work = asyncio.Event()

    # -- the turn's side ---------------------------------------------------------------------------------------------

    async def submitted(self, key: str, tool: str) -> SubmittedCall | None:
        """See `KeyedDesk`."""
        if (key, tool) not in self._of_call:
            await self._store.calls.catch_up(await self._store.opened())
        if (place := self._of_call.get((key, tool))) is None:
            return None
        call = KeptCall.FromString(self._store.known[place].value).call
        return SubmittedCall(call.approval, call.origin)

    async def decision(self, question: Question, call: TurnCall) -> UndecidedCall | None:
        """See `KeyedDesk`."""
        while True:
            with suppress(Conflict):
                return await self._decision(question, call)

    async def _decision(self, question: Question, call: TurnCall) -> UndecidedCall | None:
        place, revision, kept = await self._find(question, call)
        turn = KeptCall.Turn(key=call.key, agent=call.agent, id=call.turn, event=call.event)
        create = partial(self._create, place, revision, question, turn)
        if kept is None:
            return await create(may_have_run=False)
        stored = self._recovery.call_of(kept)
        is_same = is_about(stored, question)
        decided = self._recovery.decision_of(kept, kept.used_answers or kept.answers)
        if kept.used_answers and not (call.repeatable and decided and is_same):
            return await create(may_have_run=True)
        if decided is None and stored.until_s <= self._ctx.now():
            decided = Decided(call=stored, outcome=Outcome.EXPIRED, reason=kept.withdrawn or "nobody answered in time")
        if decided is not None and (error := error_of(decided)):
            raise RepetitionRefused(error_text(error)) if stored.may_have_run else error
        if not is_same:  # A denial stands, but an approval covers only what its approver has seen.
            return await create(may_have_run=stored.may_have_run)
        is_first_use = decided is not None and not kept.used_answers
        if is_first_use:
            kept.used_answers.extend(kept.answers)
            kept.ClearField("answers")
            kept.until_us = 0
        if is_first_use or kept.decided or kept.turn != turn:
            kept.decided = False  # Without a decision, an approver has been revoked since, and the call is open again.
            kept.turn.CopyFrom(turn)
            await self._write(place, kept, revision)
            if decided is None and kept.node == self._ctx.node:
                self._store.places.pop(kept.call.id, None)
                self._recovery.unlist(kept.call.id)
                self._list(place, kept)
        return None if decided else UndecidedCall(kept.call.id, stored.until_s - self._ctx.now())

    async def _find(self, question: Question, call: TurnCall) -> tuple[str, int, KeptCall | None]:
        """Return the storage key, revision and value of a call, or a free key. Equal calls have consecutive keys."""
        bucket = await self._store.opened()
        prefix = self._store.prefix(call.description, question.user)
        free: list[tuple[str, int, None]] = []
        for number in count():
            place = f"{prefix}.{number}"
            revision, value = await read_confirmed(bucket, place)
            kept = None if value is None else decode_kept(value)
            if kept is None:
                free.append((place, revision, None))
            elif kept.turn.key == call.key or _is_from_earlier_release(kept, question):
                return place, revision, kept
            if not revision:
                break
        # The prefix changes if a release changes the tool, or if a turn without a named session is reopened.
        if (place := self._of_call.get((call.key, question.behavior))) is not None:
            revision, value = await read_confirmed(bucket, place)
            kept = decode_kept(value or b"")
            if kept is not None and kept.turn.key == call.key:
                return place, revision, kept
        return free[0]

    async def _create(
        self, place: str, revision: int, question: Question, turn: KeptCall.Turn, *, may_have_run: bool
    ) -> UndecidedCall:
        if len(self.places) + self._creating >= self._config.stored:
            raise Busy(
                f"{self._config.stored} calls of durable turns are already waiting for approval. Answer some, or "
                "raise ApprovalsConfig.stored."
            )
        wait_s = self._config.wait_s
        call = replace(call_for(question, self._ctx, self._ctx.now() + wait_s), may_have_run=may_have_run)
        kept = self._recovery.encoded(call, ())
        kept.turn.CopyFrom(turn)
        self._creating += 1
        try:
            await (await self._store.opened()).update(place, kept.SerializeToString(), revision)
        finally:
            self._creating -= 1
        self._list(place, kept)
        self._ctx.log.info("approval needed", **facts(call), within_s=wait_s)
        return UndecidedCall(call.about.id, wait_s)

    async def _write(self, place: str, kept: KeptCall, revision: int) -> None:
        with using_reserve():  # A full bucket gets room when calls are answered.
            await (await self._store.opened()).update(place, kept.SerializeToString(), revision)

    # -- the approver's side -----------------------------------------------------------------------------------------

    async def store_answers(self, place: str, call_id: str, answers: Sequence[AnswerRequest], *, decided: bool) -> None:
        """Store the answers to a call. Raises `Refused` if the call has ended, and the errors of the storage."""
        revision, value = await read_confirmed(await self._store.opened(), place)
        kept = decode_kept(value or b"")
        if kept is None or kept.call.id != call_id or kept.decided or kept.used_answers:
            raise Refused(f"call {call_id} has already been decided or withdrawn.")
        kept.ClearField("answers")
        kept.answers.extend(answers)
        kept.decided = decided
        await self._write(place, kept, revision)
        if decided:
            self.places.pop(call_id, None)
            self._schedule(place)

    def roll_back(self, place: str, call_id: str) -> None:
        """List a call as it is stored, after its answer could not be stored or published."""
        self.places.pop(call_id, None)
        self._recovery.unlist(call_id)
        self.changed(place, self._store.known.get(place))

    def ended_here(self, decided: Decided) -> None:
        """Handle an expiry or a withdrawal. The turn notices an expiry by its own timer."""
        place = self.places.pop(decided.call.about.id, None)
        if place is not None and decided.outcome is Outcome.WITHDRAWN:
            self._schedule(place, decided.reason)

    # -- following the storage ---------------------------------------------------------------------------------------

    def changed(self, place: str, before: KnownCall | None) -> None:
        """Handle a change of a stored call, which is in `ApprovalStore.known` unless it was deleted."""
        now = self._store.known.get(place)
        is_ours = now is not None and now.node == self._ctx.node and now.is_open(self._ctx.clock())
        if before is not None and before.notice:
            if self._of_call.get(before.identity) == place:
                del self._of_call[before.identity]
            self._of_turn[before.notice].remove(place)
            if not self._of_turn[before.notice]:
                del self._of_turn[before.notice]
            if before.id in self.places and now is None:
                self._withdraw(before.id, ENDED)
            elif not (is_ours and now and now.id == before.id) and self.places.pop(before.id, None):
                self._recovery.unlist(before.id, unless_decided=True)
        if now is not None and now.notice:
            self._of_turn.setdefault(now.notice, []).append(place)
            self._of_call[now.identity] = place
            if now.notice in self._ended:
                self._end(place)
            elif now.decided:  # Every desk follows up, because the one that stored the answer may have died.
                self._schedule(place)
            elif is_ours:
                self._list(place, KeptCall.FromString(now.value))

    def turn_ended(self, notice: Entry) -> None:
        """Withdraw the calls of a turn."""
        self._ended[notice.key] = notice.value == FAILED
        if len(self._ended) > REMEMBERED_ENDS:
            self._ended.popitem(last=False)
        for place in self._of_turn.get(notice.key, ()):
            self._end(place)

    def _end(self, place: str) -> None:
        if (call_id := self._store.known[place].id) in self.places:
            self._withdraw(call_id, ENDED)
        self._schedule(place)

    def _list(self, place: str, kept: KeptCall) -> None:
        if (call := self._recovery.make_pending(kept)) is not None:
            self.places[call.about.id] = place
            self._on_listed(call)

    def _schedule(self, place: str, withdrawn: str = "") -> None:
        self._due[place] = withdrawn or self._due.get(place, "")
        self._has_work.set()

    async def follow_up(self) -> None:
        """Wake the turns of decided calls, and delete the calls of ended turns, until cancelled."""
        retry_at = 0.0
        while True:
            self._has_work.clear()
            await self._follow_up_some(self._due)
            if self._failed and self._ctx.now() >= retry_at and not await self._follow_up_some(self._failed):
                retry_at = self._ctx.now() + RETRY_S
            if not self._due:
                await wait_for_event(self._has_work, max(0.01, retry_at - self._ctx.now()) if self._failed else None)

    async def _follow_up_some(self, queue: dict[str, str]) -> bool:
        """Return whether any call of the queue's next batch has succeeded."""

        async def attempt(place: str, withdrawn: str) -> bool:
            try:
                await self._follow_up(place, withdrawn)
            except AgentBusError:
                self._failed[place] = withdrawn or self._failed.get(place, "")
                return False
            return True

        return any(await asyncio.gather(*(attempt(key, queue.pop(key)) for key in list(islice(queue, AT_ONCE)))))

    async def _follow_up(self, place: str, withdrawn: str) -> None:
        bucket = await self._store.opened()
        revision, value = await read_confirmed(bucket, place)
        if (kept := decode_kept(value or b"")) is None or not kept.turn.key:
            return
        has_failed = self._ended.get(end_notice_key(kept.turn.agent, kept.turn.event))
        if has_failed is not None:
            is_answered = bool(kept.used_answers) or (kept.decided and not kept.withdrawn)
            if not (has_failed and is_answered):  # A retry reopens a failed turn, which then needs the answers.
                await bucket.commit([Delete(place, revision, ttl_s=MARKER_S)])  # `_find` continues past the marker.
        elif kept.decided:
            await self._ctx.request(WakeTurn(id=kept.turn.id), TurnWoken, to=kept.turn.agent)
        elif withdrawn and withdrawn != ENDED and not kept.used_answers:
            kept.withdrawn = withdrawn
            kept.until_us = 0
            kept.decided = True
            await self._write(place, kept, revision)


def _is_from_earlier_release(kept: KeptCall, question: Question) -> bool:
    """Return whether the same turn has stored a call without a key. Each attempt of a remote call has a new id."""
    causes = tuple(kept.call.causes[:-1])
    is_same = kept.call.message_id == question.message_id or (len(causes) > 1 and causes == question.causes[:-1])
    return is_same and not kept.turn.key
