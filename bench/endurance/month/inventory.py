"""A program that prints, as JSON, the size and the limit of everything that the realm in ``prod`` stores."""

from __future__ import annotations

import asyncio
import json
import math
from argparse import Namespace
from pathlib import Path

from agentbus._inspection._cluster_state import list_streams
from agentbus.cli._operator_connection import operator_link
from agentbus.cli.commands._realm._members import known_members
from agentbus.security.electorate._codec import MAX_SEATS
from agentbus.security.realm import RealmFolder

from .growth import Size

FOLDER = Path("prod")
TIMEOUT_S = 30.0


def _limit(configured: int) -> float:
    return configured if configured > 0 else math.inf


async def read_sizes() -> dict[str, Size]:
    async with operator_link(Namespace(folder=FOLDER, url=None, link=(), timeout=TIMEOUT_S)) as (link, realm, _):
        streams = await list_streams(link, realm, TIMEOUT_S)
    sizes: dict[str, Size] = {}
    for stream in streams:
        config = stream["config"]
        state = stream["state"]
        name = config["name"].partition(f"_{realm}_")[2]
        sizes[f"{name}, MiB"] = Size(state["bytes"] / 2**20, _limit(config["max_bytes"]) / 2**20)
        sizes[f"{name}, messages"] = Size(state["messages"], _limit(config["max_msgs"]))
        sizes[f"{name}, consumers"] = Size(state["consumer_count"], _limit(config["max_consumers"]))
    known = await known_members(RealmFolder(FOLDER))
    if known.gap:
        raise SystemExit(known.gap)
    sizes["register, keys that can connect or renew"] = Size(len(known.admitted), MAX_SEATS)
    sizes["register, connected members"] = Size(len(known.register.members), MAX_SEATS)
    return sizes


if __name__ == "__main__":
    print(json.dumps(asyncio.run(read_sizes())))
