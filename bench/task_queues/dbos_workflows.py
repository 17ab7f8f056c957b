"""Workflows of DBOS that a client enqueues and signals. Nothing is traced or exported."""
# This package is installed in a separate environment.
# pyright: basic, reportMissingImports=false

from __future__ import annotations

import asyncio
import os
import time
from typing import Any

from dbos import DBOS, DBOSClient

from ..child import Channel
from .client import LIFETIME_S
from .workflow_client import Work, note_start, serve_orders

QUEUE = "bench"


@DBOS.workflow()
def call(starts: str, label: str, hold_s: float, sent_s: float) -> None:
    note_start(starts, label, sent_s)
    time.sleep(hold_s)


@DBOS.workflow()
def review(starts: str, label: str, hold_s: float, sent_s: float) -> None:
    note_start(starts, "waiting", sent_s)
    note_start(starts, label, DBOS.recv(timeout_seconds=LIFETIME_S))


async def host(
    channel: Channel, url: str, rate: int | None = None, running: int | None = None, poll_s: float | None = None
) -> dict[str, Any]:
    options: dict[str, Any] = {"global_concurrency": running}
    if rate is not None:
        options["limiter"] = {"limit": rate, "period": 1}
    if poll_s is not None:
        options["polling_interval_sec"] = poll_s
    settings = {"enable_otlp": False, "log_level": "ERROR", "executor_id": str(os.getpid())}
    DBOS(config={"name": "bench", "system_database_url": url, **settings})
    await asyncio.to_thread(DBOS.launch)
    await asyncio.to_thread(DBOS.register_queue, QUEUE, **options)
    channel.ready()
    return await channel.told(timeout_s=LIFETIME_S)


class Client:
    def __init__(self, url: str, starts: str) -> None:
        self._client = DBOSClient(system_database_url=url)
        self._starts = starts

    async def submit(self, workflow_id: str, work: Work) -> None:
        options = {
            "workflow_name": work.method,
            "queue_name": QUEUE,
            "workflow_id": workflow_id,
            "priority": 1 if work.is_urgent else 2,
        }
        self._client.enqueue(options, self._starts, work.label, work.hold_s, time.monotonic())

    async def signal(self, workflow_id: str) -> None:
        self._client.send(workflow_id, time.monotonic())


async def client(channel: Channel, url: str, starts: str) -> dict[str, Any]:
    return await serve_orders(channel, Client(url, starts))
