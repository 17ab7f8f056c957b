"""Reads all pages of a list of the JetStream API, while the list changes.

The server sorts the list by name again for each page, and a request can only give an offset. If entries are removed
before that offset, the others move up, and the next page would skip some. The pages therefore overlap, and a page
counts only if it starts at or before the last name that was read. Otherwise the reader steps back.

The result has every entry that exists during the whole listing. It may or may not have the other entries.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from typing import Any

Page = dict[str, Any]
Fetch = Callable[[Page], Awaitable[Page]]
"""Sends one request to the API, and returns the reply."""


async def list_subjects(fetch: Fetch, pattern: str) -> dict[str, int]:
    """Return the number of messages of each matching subject, sorted by subject. `fetch` calls ``STREAM.INFO``."""

    def subjects_of(page: Page) -> dict[str, int]:
        return page.get("state", {}).get("subjects") or {}

    found: dict[str, int] = {}
    async for page in _pages(fetch, {"subjects_filter": pattern}, subjects_of):
        found |= subjects_of(page)
    return dict(sorted(found.items()))


async def list_entries(fetch: Fetch, key: str) -> tuple[list[Any], list[str]]:
    """Return the streams or consumers under `key`, and the names of those whose servers did not answer."""

    def entries_of(page: Page) -> dict[str, Any]:
        return {_name_of(entry): entry for entry in page.get(key) or ()}

    found: dict[str, Any] = {}
    missing: set[str] = set()
    async for page in _pages(fetch, {}, lambda page: [*entries_of(page), *(page.get("missing") or ())]):
        found |= entries_of(page)
        missing.update(page.get("missing") or ())
    return list(found.values()), sorted(missing - found.keys())


def _name_of(entry: str | dict[str, Any]) -> str:
    return entry if isinstance(entry, str) else entry.get("name") or entry["config"]["name"]


async def _pages(fetch: Fetch, request: Page, names_of: Callable[[Page], Collection[str]]) -> AsyncIterator[Page]:
    offset = 0
    step_back = 1
    last_name = ""
    while True:
        page = await fetch({**request, "offset": offset})
        names = names_of(page)
        if offset and (not names or min(names) > last_name):
            offset = max(0, offset - step_back)
            continue
        yield page
        if not names or offset + (page.get("limit") or len(names)) >= page.get("total", 0):
            return
        last_name = max(last_name, *names)
        step_back = max(1, len(names) // 2)
        offset += max(1, len(names) * 7 // 8)
