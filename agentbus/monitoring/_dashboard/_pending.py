"""Read what waits for a person: dead letters, approvals and budgets.

Approvals need the extra ``security`` and budgets need ``models``, so their modules are imported on first use.
"""

from __future__ import annotations

import asyncio
import sys
import time
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import unquote

from ..._inspection._dead_letters import all_letters, dead_letter_state, error_type_of, payload_values
from ..._inspection._queries import CommandConnection
from ..._lowlevel.telemetry import DeadLetter, durable_of
from ..._lowlevel.timelines import KEY_HEADER
from ...runtime._node import Node

if TYPE_CHECKING:
    from ..._inspection._approvals import ListedCall

TIMEOUT_S = 2.0
MAX_LETTERS = 100_000
MAX_BUDGETS = 1000
VALUES_LENGTH = 1000
"""The most characters of an event that a search covers."""


class LetterSummary(NamedTuple):
    """A dead letter without its event.

    Attributes:
        group: Equal for the letters of one handler, exception type and raising line. A stored letter may lack
            the line.
        key: The key, if the letter belongs to an entity.
        values: The strings and integers of the event, on one line each. The shortest are kept, because ids are short.
    """

    number: int
    at_s: float
    behavior: str
    durable: str
    reason: str
    error_type: str = ""
    raised_at: str = ""
    group: str = ""
    receipts_until_s: float = 0.0
    key: str = ""
    values: str = ""

    def needs_force(self) -> bool:
        return 0 < self.receipts_until_s <= time.time()

    def contains(self, wanted: str) -> bool:
        """Return whether a lowercase string occurs in the letter's handler, failure, key or event."""
        return wanted in f"{self.behavior}\n{self.durable}\n{self.reason}\n{self.key}\n{self.values}".lower()


def summary_of(letter: DeadLetter) -> LetterSummary:
    behavior, error_type, raised_at = letter.behavior[:200], error_type_of(letter)[:200], letter.raised_at[:200]
    group = f"{behavior} {error_type} {raised_at}".rstrip()
    texts = (behavior, durable_of(letter)[:200], letter.reason[:400], error_type, raised_at, group)
    return LetterSummary(
        letter.number,
        letter.time_s,
        *map(sys.intern, texts),
        receipts_until_s=letter.receipts_until_s,
        key=unquote(letter.headers.get(KEY_HEADER, "")),
        values="\n".join(sorted(filter(None, payload_values(letter)), key=len))[:VALUES_LENGTH],
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class BudgetUse:
    """One account of a budget. `share` is the spent fraction, and `since_s` is when it was first seen above 80 %."""

    key: str
    name: str
    owner: str
    per: str
    scope: str
    share: float
    spent: str
    since_s: float | None


class PendingWork:
    """The results of the last reads.

    Attributes:
        letters: The oldest `MAX_LETTERS` dead letters.
        key_letters: Those of them that belong to an entity, without their events, by entity and key.
        calls: The calls that wait for approval, most urgent first.
        unlisted_calls: The number of further calls, which did not fit into the first page of their node.
        calls_since_s: When each of those calls was first seen, by ID.
        budgets: The accounts with the largest spent share.
    """

    def __init__(self, node: Node, link: CommandConnection) -> None:
        self._node, self._link = node, link
        self._reading_letters = asyncio.Lock()
        self._stored = (0, 0)  # the number of messages in the dead-letter stream, and its last sequence number
        self.letters: list[LetterSummary] = []
        self.key_letters: dict[tuple[str, str], dict[int, DeadLetter]] = {}
        self.calls: list[ListedCall] = []
        self.unlisted_calls = 0
        self.calls_since_s: dict[str, float] = {}
        self.budgets: list[BudgetUse] = []

    @property
    def call_count(self) -> int:
        return len(self.calls) + self.unlisted_calls

    async def read_letters(self) -> None:
        """Read the new letters. Read all letters again only if some were deleted."""
        node = self._node
        async with self._reading_letters:
            if (state := await dead_letter_state(node)) is None:
                # Creating the streams here would give them the default limits.
                self.letters, self.key_letters, self._stored = [], {}, (0, 0)
                return
            messages, last = self._stored
            if (state.messages, state.last) == self._stored:
                return
            only_added = state.messages - messages == state.last - last > 0
            letters = list(self.letters) if only_added else []
            by_key = self.key_letters if only_added else {}
            if len(letters) < MAX_LETTERS:
                async for each in all_letters(node, after=letters[-1].number if letters else 0):
                    letters.append(summary := summary_of(each))
                    if summary.key:
                        place = each.behavior.partition(".")[0], summary.key
                        small = replace(each, body=b"", headers={}, traceback="", reason=summary.reason)
                        by_key.setdefault(place, {})[each.number] = small
                    if len(letters) == MAX_LETTERS:
                        break
            self.letters, self.key_letters, self._stored = letters, by_key, (state.messages, state.last)

    async def read_calls(self) -> None:
        from ..._inspection._approvals import ask_desks, by_urgency

        desks = await ask_desks(self._link, self._node.subjects.realm, "", TIMEOUT_S)
        self.calls = by_urgency(desks)
        self.unlisted_calls = sum(desk.more for desk in desks)
        now_s = time.time()
        self.calls_since_s = {each.call.id: self.calls_since_s.get(each.call.id, now_s) for each in self.calls}

    async def read_budgets(self) -> None:
        from ...conversations.budgets import list_budgets
        from ...conversations.budgets._model import amount

        known = {use.key: use.since_s for use in self.budgets}
        found: list[BudgetUse] = []
        for info in await list_budgets(self._node):
            account, unit = info.account, info.account.unit
            share = account.spent / max(account.limit, 1)
            use = BudgetUse(
                key=info.key,
                name=info.name,
                owner=info.owner,
                per=info.per,
                scope=account.scope[:200],
                share=share,
                spent=f"{amount(account.spent, unit)} of {amount(account.limit, unit)} {unit}",
                since_s=(known.get(info.key) or time.time()) if share >= 0.8 else None,
            )
            found.append(use)
        self.budgets = sorted(found, key=lambda use: -use.share)[:MAX_BUDGETS]

    def groups(self, letters: list[LetterSummary] | None = None) -> dict[str, list[LetterSummary]]:
        """Return the letters by their `group`, largest group first. The default is all letters."""
        groups: dict[str, list[LetterSummary]] = {}
        for letter in self.letters if letters is None else letters:
            groups.setdefault(letter.group, []).append(letter)
        return dict(sorted(groups.items(), key=lambda item: -len(item[1])))

    def select(self, *, q: str = "", group: str = "", through: int = 0) -> list[LetterSummary]:
        """Return the letters that contain `q`, belong to `group`, and have numbers up to `through`."""
        wanted = q.lower()
        return [
            letter
            for letter in self.letters
            if group in ("", letter.group)
            and (not through or letter.number <= through)
            and (not wanted or letter.contains(wanted))
        ]
