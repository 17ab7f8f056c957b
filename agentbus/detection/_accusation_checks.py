"""Check accusations by reproducing the fault. Checks are limited in number and time, and accusers take turns."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from typing import TYPE_CHECKING, Any, Protocol

from .._concurrency._tasks import OwnedTasks, cancel_and_wait
from .._lowlevel import current_instance
from ..agents._agent import Agent
from ..peers import PeerId
from ._config import DetectionConfig
from .verdicts._model import Case, Finding, Reproduce

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger


class FindingLike(Protocol):
    """A finding from any package: an enum whose value is ``"confirmed"``, ``"denied"`` or ``"unknown"``."""

    @property
    def value(self) -> Any: ...


class Reproducer(Protocol):
    """Checks an accusation against what this node can observe itself.

    If nodes may lie, the evidence must also prove that the accused agent is its author, for example by naming a record
    that every node can read. A wrong vote from an honest node can give f liars the one additional vote that they need
    for a verdict.
    """

    def reproduce(self, kind: str, accused: PeerId, evidence: str) -> Coroutine[Any, Any, FindingLike]:
        """Check the evidence, and return a `Finding` or a member of another enum that has the same values.

        Return `CONFIRMED` or `DENIED` only if certain. An exception or a timeout counts as `UNKNOWN`.
        """
        ...


class AccusationChecker:
    """Runs a node's checks in round-robin order by accuser, so that no accuser can starve the others.

    Args:
        reproducers: the reproducer for each kind of fault. If it is an agent that was restarted, its current instance
            is used.
        config: the settings.
        log: the logger for failed checks.
        needed: returns whether a check is still needed. It is called just before the check starts.
        tell: called with each result.
    """

    def __init__(
        self,
        reproducers: Mapping[str, Reproducer],
        config: DetectionConfig,
        log: FilteringBoundLogger,
        needed: Callable[[Case], bool],
        tell: Callable[[Case, Finding], Awaitable[None]],
    ) -> None:
        self._reproducers = reproducers
        self._config = config
        self._log = log
        self._needed = needed
        self._tell = tell
        self._waiting: dict[str, deque[Case]] = {}
        self._running = OwnedTasks()
        self._over = False

    def ask(self, asked: Reproduce) -> Case | None:
        """Queue a check. Return the case if the accuser's queue is full."""
        queue = self._waiting.setdefault(asked.author, deque())
        if len(queue) >= self._config.max_waiting or self._over:
            return asked.case
        queue.append(asked.case)
        self._start()
        return None

    async def close(self) -> None:
        """Cancel all checks."""
        self._over = True
        self._waiting.clear()
        await cancel_and_wait(*self._running)

    def _start(self) -> None:
        while len(self._running) < self._config.reproductions and self._waiting and not self._over:
            author = next(iter(self._waiting))
            queue = self._waiting.pop(author)
            case = queue.popleft()
            if queue:
                self._waiting[author] = queue  # Move the accuser to the back.
            if not self._needed(case):
                continue
            self._running.spawn(self._run(case), f"reproduce {case.kind}").add_done_callback(lambda _: self._start())

    async def _run(self, case: Case) -> None:
        await self._tell(case, await self._look(case))

    async def _look(self, case: Case) -> Finding:
        given = self._reproducers.get(case.kind)
        if given is None:
            return Finding.UNKNOWN
        reproducer: Any = current_instance(given) if isinstance(given, Agent) else given
        try:
            async with asyncio.timeout(self._config.reproduce_s):
                finding: FindingLike = await reproducer.reproduce(case.kind, case.accused, case.evidence)
            if not hasattr(finding, "value"):
                raise TypeError(f"the reproducer returned {finding!r}. Return Finding.CONFIRMED, DENIED or UNKNOWN.")
            return Finding(finding.value)
        except TimeoutError:
            self._log.warning("reproduction took too long", kind=case.kind, evidence=case.evidence)
        except Exception as error:  # An error in the application's reproducer proves nothing.
            self._log.warning("reproduction failed", kind=case.kind, evidence=case.evidence, error=repr(error))
        return Finding.UNKNOWN
