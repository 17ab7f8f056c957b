"""Read the failed turns of a realm repeatedly, and report them as problems."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from .._support._subjects import Subjects
from .._turns._codec import FailedTurn
from .._turns._failed_turns import RECORDS, list_failed
from .._turns._journal_store import BUCKET
from ..messaging._sites._site_placement import site_of
from ..storage._key_value_bucket import attach_bucket
from ._problem_tracking import Problem
from ._queries import CommandConnection


class FailedTurns:
    """The failed turns at the last `read`."""

    def __init__(self, link: CommandConnection, realm: str, timeout_s: float) -> None:
        self._link = link
        self._realm = realm
        self._timeout_s = timeout_s
        self._turns: Sequence[FailedTurn] = ()
        self._version = 0, 0  # the newest revision, and the number of keys, which a purge or an expiry lowers

    async def read(self, streams: Sequence[str]) -> None:
        """`streams` are the names of the realm's streams. Raises `StorageFailed`, `Unauthorized` or `NotConnected`."""
        transport = self._link.transport
        stream = f"KV_{self._realm}_{BUCKET}"
        pattern = f"$KV.{self._realm}_{BUCKET}.*.{RECORDS}.*"
        keys = await transport.subjects(stream, pattern, timeout_s=self._timeout_s) if stream in streams else ()
        newest = await transport.last(stream, pattern, timeout_s=self._timeout_s) if keys else None
        version = newest.sequence if newest else 0, len(keys)
        if not keys:
            self._turns = ()
        elif version != self._version:  # A listing needs a consumer, which is too expensive for each poll.
            self._turns = await list_failed(await attach_bucket(transport, self._realm, BUCKET, site_of(transport)))
        self._version = version

    def problems(self) -> Iterator[Problem]:
        """Yield one problem for each method with failed turns."""
        by_method: dict[tuple[str, str], list[FailedTurn]] = {}
        for turn in self._turns:
            by_method.setdefault((turn.agent, turn.behavior), []).append(turn)
        for (agent, method), turns in by_method.items():
            command = Subjects(self._realm).command(f"turn ls --failed --agent {agent}")
            yield Problem(
                key=f"failed_turns/{agent}/{method}",
                title=f"Turns of {agent}.{method} have failed",
                since_s=turns[0].failed_s,
                count=len(turns),
                error=turns[-1].error,
                agent=agent,
                view=_view_of(turns),
                own_remedy=f"List the turns with {command}. Fix the cause, and then retry or dismiss them.",
                causes=(f"failure/{agent}/{method}",),
            )


def _view_of(turns: Sequence[FailedTurn]) -> tuple[str, dict[str, str]]:
    first = turns[0]
    if len(turns) == 1:
        return "turn", {"id": first.id, "agent": first.agent}
    return "turns", {"state": "failed", "q": f"{first.agent}.{first.behavior}"}
