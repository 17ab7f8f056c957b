"""Build the view of jobs. The nodes are asked only while a page shows this view, because their replies are large."""

from __future__ import annotations

import asyncio
from typing import Any

from ..._inspection._job_decisions import read_decisions
from ..._lowlevel.telemetry import JOB_OVERVIEW
from ._job_index import JobIndex
from ._network import ANSWER_S, ROUND_S, NetworkFacts

SHOWN_TYPES = 12
"""The number of job types on the page. A filter finds the others."""


class JobsView:
    """Reads the decisions about jobs for all open pages together."""

    def __init__(self, facts: NetworkFacts) -> None:
        self._facts = facts
        self._index = JobIndex()
        self._reading = asyncio.Lock()
        self._fresh_until_s = 0.0

    async def render(self, wanted: str) -> dict[str, Any]:
        """Return the job types whose names contain `wanted`."""
        if self._facts.may_read("Jobs") and self._facts.node.transport.connected:
            async with self._reading:
                await self._read()
        types = self._index.types
        names = sorted(name for name in types if wanted.lower() in name.lower())
        return {
            "types": [{"name": name, **types[name].view()} for name in names[:SHOWN_TYPES]],
            "more": len(names[SHOWN_TYPES:]),
        }

    async def _read(self) -> None:
        clock = asyncio.get_running_loop().time
        if clock() < self._fresh_until_s:
            return
        subject = self._facts.node.subjects.why()
        replies = await self._facts.link.collect(
            subject, headers={JOB_OVERVIEW: "1"}, timeout_s=ANSWER_S, required=True
        )
        self._index.observe(read_decisions(replies))
        # The pause grows with the number of replies, which bounds the load on a large realm.
        self._fresh_until_s = clock() + ROUND_S * max(1.0, len(replies) / 5000)
