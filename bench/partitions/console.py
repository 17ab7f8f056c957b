"""The operator's process. It chooses the leaders of the streams, lists the streams, and hosts the enroller.

It uses server 2, which no fault stops. The runner starts it as ``python -m bench.partitions.console FOLDER``.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any

from agentbus import AgentBusError
from agentbus.observability._log_setup import configure as configure_logs
from agentbus.security import Identity
from agentbus.security._credentials import trusting
from agentbus.security.enroller import Enroller
from agentbus.security.realm import RealmFolder
from agentbus.transports.nats._broker_url import Endpoint
from agentbus.transports.nats._transport import NatsTransport
from harness.site_network import PATIENCE_S, PatientNode

from .commands import commands
from .history import OPERATOR, Recorder
from .servers import server_name, server_url

_ASK_S = 5.0
_POLL_S = 0.5
_ELECT_S = 20.0
_STEADY_POLLS = 3


async def ask(transport: NatsTransport, call: str, request: dict[str, Any]) -> dict[str, Any]:
    """Call the JetStream API. If there is no reply, the result has an ``error``."""
    replies: asyncio.Queue[bytes] = asyncio.Queue()
    inbox = f"{transport.inbox}.{time.monotonic_ns()}"
    subscription = transport.subscribe(inbox, lambda _subject, body, _reply, _headers: replies.put_nowait(body))
    try:
        with suppress(AgentBusError, TimeoutError):
            transport.send(f"$JS.API.{call}", json.dumps(request).encode(), reply=inbox)
            async with asyncio.timeout(_ASK_S):
                if body := await replies.get():
                    return json.loads(body)
        return {"error": "no answer"}
    finally:
        subscription.unsubscribe()


async def streams(transport: NatsTransport) -> list[dict[str, Any]]:
    """Return the information about all streams, as soon as the cluster can give it."""
    while "error" in (reply := await ask(transport, "STREAM.LIST", {})) or reply.get("missing"):  # noqa: ASYNC110
        await asyncio.sleep(_POLL_S)
    return reply.get("streams") or []


async def elect(transport: NatsTransport, server: str) -> None:
    """Make a server the leader of every replicated stream. A stream that resists for too long keeps its leader."""
    with suppress(TimeoutError):
        async with asyncio.timeout(_ELECT_S):
            while elsewhere := [
                stream["config"]["name"]
                for stream in await streams(transport)
                if stream["config"]["num_replicas"] > 1 and stream["cluster"].get("leader") != server
            ]:
                wish = {"placement": {"preferred": server}}
                await asyncio.gather(*(ask(transport, f"STREAM.LEADER.STEPDOWN.{name}", wish) for name in elsewhere))
                await asyncio.sleep(_POLL_S)


async def until_caught_up(transport: NatsTransport) -> None:
    """Wait until every stream has a leader, and all its replicas have been current for a few seconds."""
    good_polls = 0
    while good_polls < _STEADY_POLLS:
        await asyncio.sleep(1)
        groups = [stream["cluster"] for stream in await streams(transport)]
        replicas = [replica for group in groups for replica in group.get("replicas", ())]
        whole = all(group.get("leader") for group in groups) and all(replica["current"] for replica in replicas)
        good_polls = good_polls + 1 if whole else 0


def stream_user(realm: RealmFolder, url: str) -> NatsTransport:
    pair, jwt = realm.streams_user(int(time.time()))
    tls = trusting(realm.public)

    async def endpoint() -> Endpoint:
        return Endpoint(url=url, jwt=jwt, sign=pair.sign, tls=tls, tls_first=realm.public.tls_first)

    return NatsTransport(url, name=OPERATOR, tls=tls, resolve=endpoint)


async def main(folder: Path) -> None:
    recorder, enroller = Recorder(folder, OPERATOR), folder / "realm" / "enroller"
    identities = enroller.exists()
    url = server_url("s2", identities=identities)
    transport = stream_user(RealmFolder(folder / "realm"), url) if identities else NatsTransport(url, name=OPERATOR)
    async with AsyncExitStack() as stack:
        await transport.connect(timeout_s=PATIENCE_S)
        stack.push_async_callback(transport.close)
        async for command in commands(recorder):
            if command == "elect":
                await elect(transport, server_name("s1"))
            elif command == "catch up":
                await until_caught_up(transport)
            found = await streams(transport)
            if command == "start" and identities:
                identity = Identity.load(enroller / "enroller.id")
                node = PatientNode(url, identity=identity, agents={"enroller": Enroller(enroller)})
                await stack.enter_async_context(node)
            recorder.note(
                "streams",
                replicas={stream["config"]["name"]: stream["config"]["num_replicas"] for stream in found},
                leaders={stream["config"]["name"]: stream["cluster"].get("leader", "") for stream in found},
            )


if __name__ == "__main__":
    configure_logs("info", json=True)
    asyncio.run(main(Path(sys.argv[1])))
