"""Report a server's full or nearly full disk, or its damaged store, to the commands and the dashboard.

Only ``agentbus server`` can see these causes, and its log may be on the full disk. It therefore answers the same query
for problems as a node does. That query needs no storage. The reporter connects only while it has something to report,
so a healthy server has no additional client.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from pathlib import Path
from typing import NoReturn

from .._concurrency._retry import repeat
from .._support._disk_space import is_full
from .._support._subjects import Subjects
from ..errors import AgentBusError
from ..transports._interface import Headers, Transport
from ..transports.embedded._full_disk import POLL_S, low_space_warning
from ..transports.embedded._store_check import LOSSES, STORE
from ._discovery_protocol import GROUPED, PROBLEMS, NodeProblem, node_metadata, problems_response


class StoreReporter:
    """Reports the problems of the store in a data folder.

    Args:
        server: The server's name.
        realm: The realm with identities, or an empty string if the server serves any realm.
        findings: The files in the data folder that describe damage while they exist.
        write_failed: Returns whether the running server has logged a failed write.
    """

    def __init__(
        self,
        data: Path,
        server: str,
        realm: str = "",
        findings: Sequence[str] = (LOSSES,),
        write_failed: Callable[[], bool] = lambda: False,
    ) -> None:
        self._data = data
        self._server = server
        self._realm = realm
        self._findings = findings
        self._write_failed = write_failed
        self._full = False
        self._low_space = ""
        self._problems: list[NodeProblem] = []

    async def run(self, connect: Callable[[], AbstractAsyncContextManager[Transport]]) -> NoReturn:
        """Report until cancelled. `connect` opens a connection to any server of the realm."""
        await repeat(partial(self._report, connect), AgentBusError, POLL_S)

    async def _report(self, connect: Callable[[], AbstractAsyncContextManager[Transport]]) -> None:
        if not self._check():
            return
        async with connect() as transport:
            transport.subscribe("$SRV.STATS", partial(self._answer, transport))
            while transport.connected and self._check():  # noqa: ASYNC110 - there is no event for free space
                await asyncio.sleep(POLL_S)

    def _check(self) -> bool:
        """Update the problems, and return whether there are any."""
        with suppress(OSError):  # A repair may be renaming the store.
            self._full = is_full(self._data / STORE, was_full=self._full or self._write_failed())
            self._low_space = low_space_warning(self._data / STORE)
        self._problems = []
        if self._full:
            self._problems.append(NodeProblem(kind="disk", count=1))
        if self._low_space:
            self._problems.append(NodeProblem(kind="disk_space", count=1, detail=self._low_space))
        for name in self._findings:
            with suppress(OSError):
                finding = (self._data / name).read_text("utf-8", "replace").replace(str(self._data), ".")
                self._problems.append(NodeProblem(kind="store", count=1, detail=", ".join(finding.splitlines())[:200]))
        return bool(self._problems)

    def _answer(self, transport: Transport, _subject: str, body: bytes, reply: str, _headers: Headers | None) -> None:
        # With identities, a caller must not make this connection publish where only an enroller may.
        if body in (GROUPED, PROBLEMS) and reply and (not self._realm or Subjects(self._realm).is_inbox(reply)):
            with suppress(AgentBusError):  # The connection is lost.
                transport.send(reply, problems_response(node_metadata(self._realm, self._server, 0, 0), self._problems))
