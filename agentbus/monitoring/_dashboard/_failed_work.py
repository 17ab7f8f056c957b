"""Build the JSON of the one list of dead letters and failed turns, and of a single letter."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from contextlib import suppress

from ..._inspection._dead_letters import Payload, payload_text
from ..._lowlevel.timelines import TurnSummary
from ...errors import AgentBusError
from ._history_index import put_newest
from ._lists import Json, Query, letter_row, one_page, turn_contains, turn_place, turn_row
from ._network import NetworkFacts
from ._pending import LetterSummary
from ._watched_turns import WatchedTurns

GROUPS = 100
LETTER_S = 15.0
"""How long the formatted event of a dead letter is reused."""
PAYLOAD_CHARACTERS = 65_536


def select_turns(turns: Iterable[TurnSummary], *, q: str, group: str, through_us: int = 0) -> list[TurnSummary]:
    """Return the turns that contain `q`, belong to `group`, and have failed until `through_us`, oldest first."""
    wanted = q.lower()
    found = (each for each in turns if group in ("", _group_of(each)) and turn_contains(each, wanted))
    return sorted((each for each in found if not through_us or _failed_us(each) <= through_us), key=_failed_us)


class FailedWorkViews:
    """Answers the page's requests for failed work.

    Args:
        show_bytes: Formats an event whose type is unknown.
    """

    def __init__(self, facts: NetworkFacts, turns: WatchedTurns, show_bytes: Callable[[Payload], str]) -> None:
        self._facts = facts
        self._turns = turns
        self._show_bytes = show_bytes
        self._letters: dict[LetterSummary, tuple[float, Json]] = {}

    async def groups(self, query: Query) -> Json:
        """Return the groups with one cause each. With a search or a group, also return a page of their members."""
        is_complete = False
        with suppress(AgentBusError):  # The letters are in another stream, which may still be available.
            await self._turns.refresh()
            is_complete = self._turns.is_complete or not self._turns.may_read
        pending = self._facts.pending
        wanted, opened = query.get("q", ""), query.get("group", "")
        letters = pending.select(q=wanted, group=opened)
        turns = select_turns(self._turns.failed.values(), q=wanted, group=opened)
        turn_groups: dict[str, list[TurnSummary]] = {}
        for turn in turns:
            turn_groups.setdefault(_group_of(turn), []).append(turn)
        groups = [*map(_letter_group, pending.groups(letters).values()), *map(_turn_group, turn_groups.values())]
        members: list[LetterSummary | TurnSummary] = [*letters, *turns] if wanted or opened else []
        members.sort(key=lambda each: each.changed_s if isinstance(each, TurnSummary) else each.at_s)
        return {
            "count": len(letters),
            "through": letters[-1].number if letters else 0,
            "turn_count": len(turns),
            "groups": sorted(groups, key=lambda group: -group["count"])[:GROUPS],
            "more": len(groups[GROUPS:]),
            "complete": is_complete,
            **one_page(members[::-1], query, _row),
        }

    async def letter(self, query: Query) -> Json:
        facts, wanted = self._facts, query.get("number", "")
        listed = next((each for each in facts.pending.letters if str(each.number) == wanted), None)
        if listed is None:
            return {"letter": None}
        at_s, shown = self._letters.get(listed, (0.0, {}))
        if time.time() - at_s > LETTER_S and facts.node.transport.connected:
            letter = await facts.node.dead_letters.show(listed.number)
            text = await payload_text(facts.node, letter, self._show_bytes)
            shown = {"payload": text[:PAYLOAD_CHARACTERS], "omitted": max(0, len(text) - PAYLOAD_CHARACTERS)}
            shown |= {"traceback": letter.traceback, "attempts": letter.attempts, "subject": letter.subject}
            put_newest(self._letters, listed, (time.time(), shown), 16)
        return {"letter": listed._asdict() | shown | {"expired": listed.needs_force()}}


def _failed_us(turn: TurnSummary) -> int:
    return round(turn.changed_s * 1e6)


def _error_type(turn: TurnSummary) -> str:
    """A failed step reports its own exception after ``HandlerFailed``."""
    return turn.error.removeprefix("HandlerFailed: ").partition(":")[0][:200]


def _group_of(turn: TurnSummary) -> str:
    return f"turns of {turn.agent}.{turn.method} {_error_type(turn)}"


def _row(member: LetterSummary | TurnSummary) -> Json:
    return turn_row(member) if isinstance(member, TurnSummary) else letter_row(member)


def _letter_group(letters: list[LetterSummary]) -> Json:
    return letters[-1]._asdict() | {
        "kind": "letters",
        "count": len(letters),
        "first_s": letters[0].at_s,
        "last_s": letters[-1].at_s,
        "expired": sum(each.needs_force() for each in letters),
    }


def _turn_group(turns: list[TurnSummary]) -> Json:
    latest = turns[-1]
    return {
        "kind": "turns",
        "group": _group_of(latest),
        "behavior": f"{latest.agent}.{latest.method}"[:200],
        "error_type": _error_type(latest),
        "reason": latest.error,
        "count": len(turns),
        "first_s": turns[0].changed_s,
        "last_s": latest.changed_s,
        "through": _failed_us(latest),
        "place": turn_place(latest),
    }
