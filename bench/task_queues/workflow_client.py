"""What the hosts and the clients of both workflow systems share: the file of starts, and the client's loop."""

from __future__ import annotations

import asyncio
import os
import time
import uuid
from itertools import batched
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from ..child import Channel
from .client import LIFETIME_S

BULK_WIDTH = 64
"""The number of concurrent submissions while a backlog is created."""


class Start(NamedTuple):
    """A workflow has started or continued. Both times are from the monotonic clock, which all processes share."""

    at_s: float
    pid: int
    label: str
    sent_s: float


def note_start(path: str, label: str, sent_s: float) -> None:
    """Append the current time to the file of starts."""
    line = f"{time.monotonic()} {os.getpid()} {label} {sent_s}\n"
    with open(path, "a", encoding="ascii") as starts:
        starts.write(line)


def read_starts(path: Path) -> list[Start]:
    """Return the starts in the order of their times. The last line is left out if it is still being written."""
    rows = map(str.split, path.read_text(encoding="ascii").split("\n")[:-1])
    return sorted(Start(float(at_s), int(pid), label, float(sent_s)) for at_s, pid, label, sent_s in rows)


class Work(NamedTuple):
    """A workflow to submit. The method `call` notes its start, and `review` notes the arrival of its signal."""

    label: str
    method: str = "call"
    hold_s: float = 0.0
    is_urgent: bool = False
    tenant: str = "large"


class Client(Protocol):
    async def submit(self, workflow_id: str, work: Work) -> None: ...

    async def signal(self, workflow_id: str) -> None: ...


async def serve_orders(channel: Channel, client: Client) -> dict[str, Any]:
    """Submit and signal workflows as the parent asks."""
    channel.ready()
    while order := await channel.told(timeout_s=LIFETIME_S):
        if "work" in order:
            ids = [uuid.uuid4().hex for _ in range(order["count"])]
            durations_s = await _submit_all(client, ids, Work(*order["work"]), order["pause_s"])
            channel.tell("submitted", ids=ids, durations_s=durations_s)
        else:
            for workflow_id in order["ids"]:
                await client.signal(workflow_id)
                await asyncio.sleep(order["pause_s"])
            channel.tell("signalled")
    return {}


async def _submit_all(client: Client, ids: list[str], work: Work, pause_s: float) -> list[float]:
    """Return the duration of each submission. Without a pause, the submissions run concurrently."""

    async def submit(workflow_id: str) -> float:
        start_s = time.monotonic()
        await client.submit(workflow_id, work)
        return time.monotonic() - start_s

    durations_s: list[float] = []
    for wave in batched(ids, 1 if pause_s else BULK_WIDTH, strict=False):
        durations_s += await asyncio.gather(*map(submit, wave))
        await asyncio.sleep(pause_s)
    return durations_s
