"""Lower the size limit of the log of the realm in the folder ``prod``, which ``agentbus cluster`` refuses to do."""

from __future__ import annotations

import asyncio
from argparse import Namespace
from pathlib import Path

from agentbus.cli._operator_connection import operator_link
from agentbus.cli.commands._cluster._stream_changes import apply_changes

LOG = "agentbus_default_log"
LOG_BYTES = 1 << 20
TIMEOUT_S = 20.0


async def lower_limit() -> None:
    async with operator_link(Namespace(folder=Path("prod"), url=None, link=(), timeout=TIMEOUT_S)) as (link, _, _):
        await apply_changes(link, {LOG: {"max_bytes": LOG_BYTES}}, TIMEOUT_S)


if __name__ == "__main__":
    asyncio.run(lower_limit())
