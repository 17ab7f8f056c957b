"""Build the JSON of the search, the list of turns, and the timelines of a turn and of a key.

A timeline has no results of steps, because they can contain secrets.
"""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from ..._inspection._dead_letters import Payload
from ..._inspection._timelines import described_types, key_readers, turn_timeline
from ..._lowlevel.telemetry import DeadLetter
from ..._lowlevel.timelines import FoundTurn, KeyTimeline, Pools, TurnSummary, UnparsedMessage, has_failed, latest_retry
from ..._lowlevel.turns import timeline_json
from ..._support._subjects import check_name
from ..._text._strings import clip
from ...errors import NotConnected
from ...storage import Timeline
from ._background_reads import KEPT, BackgroundReads
from ._history_index import error_of, put_newest
from ._lists import ROWS, Json, Query, letter_row, one_page, stage_of, turn_contains, turn_place, turn_row
from ._network import NetworkFacts
from ._watched_turns import WatchedTurns

ID_LENGTH = 1000
ENTRIES = 500
"""The number of a timeline's newest entries that are shown."""
MESSAGE_CHARACTERS = 65_536
ENTRY_CHARACTERS = 1000
LATEST_S = 1e12
"""Replaces later times, because JSON has no infinity."""
SEARCH_S = 3.0
"""Seconds for which one request lets the log be searched for a key's events. The next request continues the search."""


class TimelineViews:
    """Answers the page's requests for turns and keys.

    Args:
        show_bytes: Formats a message whose type is unknown.
    """

    def __init__(self, facts: NetworkFacts, turns: WatchedTurns, show_bytes: Callable[[Payload], str]) -> None:
        self._facts = facts
        self._turns = turns
        self._show_bytes = show_bytes
        self._readers: dict[tuple[str, str], KeyTimeline] = {}  # by entity and key
        self._searches = BackgroundReads[None](facts)
        self._deadlines: dict[KeyTimeline, asyncio.Timeout] = {}  # of the running searches in the log

    async def search(self, query: Query) -> Json:
        """Find everything that has an id. `open` is the view of the only match.

        Spaces around the id are ignored, unless something is stored with them.
        """
        self._turns.check_role()
        name = query.get("q", "")[:ID_LENGTH]
        if not name:
            return {"rows": [], "open": None, "entities": [], "complete": True}
        self._check_connection()
        self._pause_log_searches()
        await self._turns.refresh()
        found = await self._matches(name)
        for trimmed in dict.fromkeys((name.lstrip(), name.rstrip(), name.strip())):
            if trimmed not in ("", name) and not (found["rows"] or found["open"]):
                found = await self._matches(trimmed)
        return found

    async def _matches(self, name: str) -> Json:
        turns = await self._turns.find(name)
        present, absent = await key_readers(self._facts.node, name, letters_of=partial(self._letters_of, key=name))
        rows = [*map(turn_row, turns), *(_key_row(each.known()) for each in present)]
        letters = (each for each in reversed(self._facts.pending.letters) if name in each.values and each.key != name)
        rows += (letter_row(each) for each in letters if name in each.values.split("\n"))
        only = rows[0]["view"] if len(rows) == 1 else None
        if not rows and self._is_other_turn(name):
            only = "turn", {"id": name}
        return {
            "rows": rows[:ROWS],
            "more": len(rows[ROWS:]),
            "open": only,
            "entities": [each.agent for each in absent],
            "complete": self._turns.is_complete,
        }

    def _is_other_turn(self, name: str) -> bool:
        """Return whether a turn without a journal has this id, such as a turn of a chat."""
        running = (turn.id for service in self._facts.fleet.services.values() for turn in service.turns)
        ended = (each.details.get("id") for each in self._facts.history.recent if each.kind == "turn")
        return name in running or name in ended

    async def turns(self, query: Query) -> Json:
        self._turns.check_role()
        await self._turns.refresh()
        wanted, stage = query.get("q", "").lower(), query.get("state", "")
        found = [(stage_of(each), each) for each in self._turns.turns() if not wanted or turn_contains(each, wanted)]
        listed = sorted((turn for at, turn in found if stage in ("", at)), key=lambda turn: -turn.changed_s)
        counts = Counter(at for at, _ in found)
        return one_page(listed, query, turn_row) | {"counts": counts, "complete": self._turns.is_complete}

    async def turn(self, query: Query) -> Json:
        """Return the timeline of a durable turn, or the matches of an ambiguous id, or neither."""
        name = query.get("id", "")[:ID_LENGTH]
        found = await self._find_latest(name, query.get("agent", "")) if name and self._turns.may_read else []
        if len(found) != 1:
            return {"timeline": None, "matches": [turn_row(each) for each in found[:ROWS]]}
        bucket = await self._turns.bucket()
        turn = found[0]
        timeline = self._json(await turn_timeline(self._facts.node, bucket, turn))
        facts = {"name": turn.chosen_id or turn.id, "stage": stage_of(turn), "place": turn_place(turn)}
        return {"timeline": timeline | facts, "matches": []}

    async def _find_latest(self, name: str, agent: str) -> list[TurnSummary]:
        """Return the turns with an id. A retry replaces its failed turn, whose journal may be gone."""
        self._check_connection()
        found = await self._turns.find(name, agent)
        if len(found) == 1 and found[0].state == "failed" and found[0].failed is None:
            name, agent = found[0].id, found[0].agent
        elif found or not agent:
            return found
        retry = await latest_retry(await self._turns.bucket(), FoundTurn(agent, name, ""))
        return found if retry.id == name else await self._turns.find(retry.id, agent) or found

    def _check_connection(self) -> None:
        """Fail at once, so that the page keeps what it shows, and reports the outage."""
        if not self._facts.node.transport.connected:
            raise NotConnected("The broker is not reachable")

    async def key(self, query: Query) -> Json:
        """Return the timeline of a key. Its events follow when the log has been searched."""
        self._turns.check_role()
        self._check_connection()
        node = self._facts.node
        place = entity, key = check_name(query.get("agent", ""), "entity"), query.get("key", "")
        if (reader := self._readers.get(place)) is not None:
            await reader.load(self._letters_of(entity, key))
        else:
            self._pause_log_searches()
            present, absent = await key_readers(node, key, entity, partial(self._letters_of, key=key))
            if (reader := next(iter(present or absent), None)) is None:
                return {"timeline": None}
        put_newest(self._readers, place, reader, KEPT)
        types = await described_types(node, entity)
        await self._searches.latest(reader, partial(self._search_log, reader, types))
        return {
            "timeline": self._json(reader.known(types)),
            "searched": reader.is_searched,
            "blocker": self._blocker(reader),
        }

    async def _search_log(self, reader: KeyTimeline, types: Pools) -> None:
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(SEARCH_S) as deadline:
                    self._deadlines[reader] = deadline
                    await reader.search_events(types)
        finally:
            self._deadlines.pop(reader, None)

    def _pause_log_searches(self) -> None:
        """Free the event loop for a new search. A key whose page is still open continues with its next request."""
        for deadline in self._deadlines.values():
            if not deadline.expired():
                deadline.reschedule(0)

    def _letters_of(self, entity: str, key: str) -> Sequence[DeadLetter]:
        return list(self._facts.pending.key_letters.get((entity, key), {}).values())

    def _blocker(self, reader: KeyTimeline) -> Json | None:
        """Describe a key's unfinished work. Its error is not stored, so the entity's last failure is shown instead."""
        if (work := reader.work) is None:
            return None
        failures = (each for each in reversed(self._facts.history.recent) if each.kind in ("failure", "refusal"))
        latest = next((each for each in failures if each.agent == reader.agent), None) if has_failed(work) else None
        return {
            "event": work.attempted if work.attempts else work.first,
            "failures": work.attempts - work.running if has_failed(work) else 0,
            "since_s": work.first_attempt_s,
            "error": error_of(latest) if latest else "",
            "stack": latest.stack if latest else "",
        }

    def _show_unparsed(self, payload: bytes) -> str:
        kind = payload.type if isinstance(payload, UnparsedMessage) else ""
        return self._show_bytes(Payload(kind, payload, len(payload)))

    def _json(self, timeline: Timeline) -> Json:
        shown = timeline_json(timeline, self._show_unparsed)
        for name in shown.keys() & {"input", "state"}:
            shown[name] = clip(_text(shown[name], indent=2), MESSAGE_CHARACTERS)
        entries = [
            row | {name: min(getattr(each, name) or 0.0, LATEST_S) for name in ("time_s", "ended_s", "due_s")}
            for row, each in zip(shown["entries"][-ENTRIES:], timeline.entries[-ENTRIES:], strict=True)
        ]
        for row in entries:
            row["value"] = clip(_text(row.get("value", "")), ENTRY_CHARACTERS)
        return shown | {"entries": entries, "omitted": len(timeline.entries) - len(entries)}


def _text(value: Any, indent: int | None = None) -> str:
    return value if isinstance(value, str) else json.dumps(value, indent=indent, ensure_ascii=False)


def _key_row(timeline: Timeline) -> Json:
    return {
        "kind": "key",
        "view": ("key", {"agent": timeline.agent, "key": timeline.id}),
        "name": timeline.id,
        "handler": timeline.agent,
        "state": timeline.status,
    }
