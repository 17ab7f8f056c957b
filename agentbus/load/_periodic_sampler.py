"""What looks at something again and again beside the load."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from types import TracebackType
from typing import Self

PERIOD_S = 0.05


class Watch(ABC):
    """Looks within ``async with``."""

    def __init__(self) -> None:
        self._task: asyncio.Task[None] | None = None

    @abstractmethod
    async def _look(self) -> None:
        """Looks each `PERIOD_S`, until it is cancelled."""

    async def __aenter__(self) -> Self:
        self._task = asyncio.create_task(self._look(), name=f"load: {type(self).__name__.lower()}")
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        assert self._task is not None
        self._task.cancel()
        await asyncio.wait([self._task])
