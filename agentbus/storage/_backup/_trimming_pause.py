"""Keeps the events that the saved readers still need in the log, until the log itself is saved.

The readers' positions are older than the log's snapshot, so an event that is removed in between would be missing after
a restore. The backup therefore announces itself with a temporary consumer, and the nodes postpone their removals. They
do not postpone them until publishers are refused, so the backup also checks that nothing was removed.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress

from ..._concurrency._tasks import background
from ...errors import AgentBusError
from ...transports._backup_notice import BACKUP_NOTICE
from ...transports.nats._snapshots import call, list_streams
from ...transports.nats._stream_configuration import nanoseconds
from ...transports.nats._transport import NatsTransport

RENEW_S, LIFETIME_S = 20.0, 60.0
ANSWER_S = 5.0


@asynccontextmanager
async def trimming_paused(transport: NatsTransport, realm: str) -> AsyncGenerator[None]:
    """Ask the nodes to remove no events during the block. The request expires if this process dies."""
    log = f"agentbus_{realm}_log"
    names: list[str] = []

    async def announce() -> None:
        names.append(secrets.token_hex(8))
        config = {
            "description": BACKUP_NOTICE,
            "deliver_policy": "new",
            "ack_policy": "none",
            "mem_storage": True,
            "inactive_threshold": nanoseconds(LIFETIME_S),
        }
        await _try(transport, f"CONSUMER.CREATE.{log}.{names[-1]}", {"stream_name": log, "config": config})

    async def renew() -> None:
        while True:
            await asyncio.sleep(RENEW_S)
            await announce()

    await announce()
    async with background(renew(), "backup: pause trimming"):
        yield
    for name in names[-int(LIFETIME_S / RENEW_S) :]:
        await _try(transport, f"CONSUMER.DELETE.{log}.{name}", {})


async def removed_messages(transport: NatsTransport, *names: str) -> int:
    """Return how many messages were ever removed from some streams."""
    states = [each["state"] for each in await list_streams(transport) if each["config"]["name"] in names]
    return sum(state["last_seq"] - state["messages"] for state in states)


async def _try(transport: NatsTransport, name: str, body: dict[str, object]) -> None:
    with suppress(AgentBusError, TimeoutError):  # The log may not exist, and `removed_messages` reveals any harm.
        async with asyncio.timeout(ANSWER_S):
            await call(transport, name, body)
