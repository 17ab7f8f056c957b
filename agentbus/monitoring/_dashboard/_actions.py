"""The page's controls. Each action that changes something becomes one entry in the history."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from ..._inspection._operations import cancel_turn, failed_record, skip_work
from ..._inspection._problem_tracking import Problem
from ..._lowlevel.telemetry import HistoryWriter
from ..._lowlevel.timelines import Resolution, TurnSummary, checked_key, dismiss, request_retry
from ..._support._subjects import check_name
from ..._text._strings import join_sentences
from ...errors import AgentBusError, ConfigurationError, NoResponders, Refused
from ._failed_work import select_turns
from ._lists import turn_place
from ._network import NetworkFacts
from ._pending import TIMEOUT_S, LetterSummary
from ._watched_turns import WatchedTurns

if TYPE_CHECKING:
    from ...security import KeyPair

Body = Mapping[str, Any]

RESOLUTIONS = {"": None, "recorded": Resolution.RECORDED, "new": Resolution.NEW}


class InvalidAction(ConfigurationError):
    """The body of an action is malformed."""


def _field[V: (str, int, bool)](body: Body, name: str, kind: type[V], *, required: bool = False) -> V:
    value = body.get(name, kind())
    if type(value) is not kind or (required and not value):
        raise InvalidAction(f"this action needs the field {name!r}, of type {kind.__name__}")
    return value


def _detail(selection: str, force: bool, resolution: Resolution | None) -> str:
    """Describe a change of failed work for the history."""
    options = {
        " by force": force,
        " with the recorded calls": resolution is Resolution.RECORDED,
        " as new work": resolution is Resolution.NEW,
    }
    return "".join(words for words, is_set in options.items() if is_set) + f": {selection}" * bool(selection)


def _resolution(body: Body) -> Resolution | None:
    if (name := _field(body, "resolution", str)) not in RESOLUTIONS:
        raise InvalidAction("the field 'resolution' must be 'recorded' or 'new'")
    return RESOLUTIONS[name]


class PageActions:
    """Performs the actions that the options and the role allow.

    Args:
        problems: Returns the current problems.
        signer: The approver's key and its enrolment, or None.

    Attributes:
        by_name: The allowed actions. Each returns a sentence that says what was done.
    """

    def __init__(
        self,
        facts: NetworkFacts,
        turns: WatchedTurns,
        problems: Callable[[], list[Problem]],
        signer: tuple[KeyPair, bytes] | None,
        *,
        read_only: bool,
    ) -> None:
        self._facts, self._problems = facts, problems
        self._turns = turns
        self._changing_letters = asyncio.Lock()
        self.by_name: dict[str, Callable[[Body], Awaitable[str]]] = {}
        if not read_only and facts.may_read("Dead letters"):
            self.by_name |= {name: partial(self._letters, name) for name in ("retry", "drop")}
            self.by_name |= {"cancel": self._cancel, "dismiss": self._dismiss}
            self.by_name |= {"retry-turns": self._retry_turns, "dismiss-turns": self._dismiss_turns, "skip": self._skip}
        if not read_only and signer is not None and facts.may_read("Approvals"):
            self.by_name |= {name: partial(self._decide, name, signer) for name in ("approve", "refuse")}

    def _record(self, action: str, text: str, agent: str = "", **details: object) -> str:
        writer = self._facts.node.bus.shared(HistoryWriter)
        writer.add("action", agent=agent, text=text, details={"action": action, **details})
        return text

    async def _each[T](
        self, action: str, items: Sequence[T], change: Callable[[T], Awaitable[object]], words: str, detail: str
    ) -> str:
        """Change each item. The result, the history and an error all say how many items were changed.

        A refusal does not hold back the other items. Any other error ends the action.

        Args:
            words: The result, with ``{}`` for the amount, and with the noun in the singular.
            detail: Follows the result in the history.
        """
        done = 0
        errors: list[str] = []
        try:
            for item in items:
                try:
                    await change(item)
                    done += 1
                except Refused as error:
                    errors = errors or [str(error)]
        except AgentBusError as error:
            errors.append(f"The action was then interrupted, and one more item may have been changed: {error}")
        finally:
            amount = f"{done:,}" if done == len(items) else f"{done:,} of {len(items):,}"
            text = words.format(amount) + "s" * (len(items) != 1)
            if done:
                self._record(action, text + detail, count=done)
        if errors:
            raise Refused(join_sentences(text, *errors))
        return text

    async def _letters(self, action: str, body: Body) -> str:
        """Retry or drop one letter, or the letters that the page has counted. `through` excludes later letters."""
        pending, letters = self._facts.pending, self._facts.node.dead_letters
        texts = {name: _field(body, name, str) for name in ("q", "group")}
        number = _field(body, "number", int)
        through = number or _field(body, "through", int, required=True)
        force, resolution = _field(body, "force", bool), _resolution(body)

        async def retry(letter: LetterSummary) -> None:
            if letter.needs_force() and not force:
                raise Refused(
                    "The remaining letters could repeat an effect, because the receipts of their requests have "
                    "expired. If a repetition is harmless, use Force retry."
                )
            recorded, as_new = resolution is Resolution.RECORDED, resolution is Resolution.NEW
            await letters.retry(letter.number, force=force, recorded=recorded, as_new=as_new)

        async def drop(letter: LetterSummary) -> None:
            await letters.drop(letter.number)

        async with self._changing_letters:
            await pending.read_letters()
            chosen = [each for each in pending.select(**texts, through=through) if number in (0, each.number)]
            if not chosen:
                raise Refused("these dead letters were already retried or dropped")
            change, words = (retry, "Retried {} dead letter") if action == "retry" else (drop, "Dropped {} dead letter")
            selection = f"number {number}" if number else " ".join(filter(None, texts.values()))
            text = await self._each(action, chosen, change, words, _detail(selection, force, resolution))
            with suppress(AgentBusError):
                await pending.read_letters()
        return text

    async def _one_turn(self, body: Body) -> TurnSummary:
        name = _field(body, "id", str, required=True)
        found = await self._turns.find(name, _field(body, "agent", str))
        if len(found) != 1:
            raise Refused(f"{len(found)} stored turns have the id {name!r}, so nothing was done. Reload the page")
        return found[0]

    async def _failed_turns(self, body: Body) -> tuple[list[TurnSummary], str]:
        """Return one turn or the turns that the page has counted, and words for the selection."""
        if "id" in body:
            turn = await self._one_turn(body)
            return [turn], turn.id
        texts = {name: _field(body, name, str) for name in ("q", "group")}
        through_us = _field(body, "through", int, required=True)
        if not (chosen := select_turns(self._turns.failed.values(), **texts, through_us=through_us)):
            raise Refused("these turns were already retried or dismissed")
        return chosen, " ".join(filter(None, texts.values()))

    async def _retry_turns(self, body: Body) -> str:
        force, resolution = _field(body, "force", bool), _resolution(body)

        async def retry(turn: TurnSummary) -> None:
            try:
                await request_retry(self._facts.node, failed_record(turn), force=force, resolution=resolution)
            except NoResponders:
                raise Refused(f"The agent {turn.agent!r} is not running. Start it first.") from None

        turns, selection = await self._failed_turns(body)
        return await self._each("retry-turns", turns, retry, "Retried {} turn", _detail(selection, force, resolution))

    async def _dismiss_turns(self, body: Body) -> str:
        bucket = await self._turns.bucket()

        async def remove(turn: TurnSummary) -> None:
            await dismiss(bucket, failed_record(turn))

        turns, selection = await self._failed_turns(body)
        return await self._each("dismiss-turns", turns, remove, "Dismissed {} turn", _detail(selection, False, None))

    async def _cancel(self, body: Body) -> str:
        turn = await self._one_turn(body)
        await cancel_turn(self._facts.node, turn, lambda each: self._one_turn(turn_place(each)))
        return self._record("cancel", f"Cancelled the turn {turn.chosen_id or turn.id}", turn.agent, id=turn.id)

    async def _skip(self, body: Body) -> str:
        entity = check_name(_field(body, "agent", str, required=True), "entity")
        key = checked_key(_field(body, "key", str, required=True))
        skipped = await skip_work(self._facts.node, entity, key)
        what = f"Event {skipped.sequence}" if skipped.sequence else f"Reminder {skipped.reminder}"
        return self._record("skip", f"{what} of the key {key} is now a dead letter", entity, key=key)

    async def _dismiss(self, body: Body) -> str:
        key = _field(body, "key", str, required=True)
        problem = next((each for each in self._problems() if each.key == key and each.definition.dismissible), None)
        if problem is None:
            raise Refused("this problem is over, or cannot be dismissed")
        self._facts.history.dismiss(key, time.time())
        return self._record("dismiss", f"Dismissed: {problem.title}", problem.agent, problem=key)

    async def _decide(self, action: str, signer: tuple[KeyPair, bytes], body: Body) -> str:
        """Sign a decision, but only about the request whose digest the page has shown."""
        from ..._inspection._approvals import ask_desks, only_call, send_decision

        facts, wanted = self._facts, _field(body, "id", str, required=True)
        shown, reason = _field(body, "sha256", str, required=True), _field(body, "reason", str)
        each = only_call(await ask_desks(facts.link, facts.realm, wanted, TIMEOUT_S), wanted, "Reload the page")
        if each.sha256.hex() != shown:
            raise Refused("the request differs from the request that the page showed, so nothing was signed")
        await send_decision(
            facts.link,
            facts.realm,
            each,
            signer,
            approved=action == "approve",
            reason=reason,
            timeout_s=TIMEOUT_S,
            listing="Reload the page",
        )
        facts.pending.calls = [call for call in facts.pending.calls if call.call.id != wanted]
        text = (
            f"{'Approved' if action == 'approve' else 'Refused'} the call of {each.name}{f': {reason}' * bool(reason)}"
        )
        return self._record(action, text, each.call.agent, id=wanted, key=signer[0].public)
