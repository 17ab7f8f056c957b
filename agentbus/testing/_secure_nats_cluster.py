"""The nats-servers of a secure realm (see `agentbus.security`), which can be killed, restarted and cut off.

This works like `Cluster`, but with the TLS settings and permissions in the realm's folder. It writes only to that
folder, and enrols an operator identity for its own requests to the servers.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from ..errors import AgentBusError, ConfigurationError
from ..messaging._sites._config_syntax import config_text
from ..security._nkeys import KeyPair
from ..security._node_credential_rotation import Identity
from ..security.realm._identity_issuer import Wanted
from ..security.realm._operator_folder import RealmFolder
from ..transports._interface import Headers
from ._nats_cluster import ASK_S, POLL_S, Cluster

ASKS_AS = "cluster-probe"
"""The node name under which the cluster sends its own requests."""
VALID_S = 86400
_RELAYED = "relayed.conf"
"""The copy of a server's configuration whose routes lead through the relays."""
_CLUSTER = "cluster: "


class RealmCluster(Cluster):
    """All servers of a realm, running on this machine. Use it as an async context manager to start and stop them.

    `elect` is not available, so choose the groups of a partition from the result of `leader`.

    Args:
        realm: The realm's folder, which need not contain ``offline/``. Its server URLs must be loopback addresses, as
            after ``agentbus.security.realm.create(..., ports=...)``.
        partitions: As for `Cluster`.

    Raises:
        ConfigurationError: The realm's folder does not contain the signing key of the `operator` role.
    """

    def __init__(self, realm: RealmFolder, *, partitions: bool = False) -> None:
        super().__init__(realm.state.servers, folder=realm.folder / "servers", partitions=partitions)
        self._urls = tuple(realm.public.urls)
        self._ports = [_port(url) for url in self._urls]
        self._probe = (f"agentbus_{realm.public.realm}_dead", f"{realm.public.realm}.dead.>")
        self._realm = realm
        pair = KeyPair.create()
        wanted = Wanted(key=pair.key, node=ASKS_AS, role="operator")
        self._operator = realm.enroll(pair, wanted, int(time.time()), VALID_S)
        if partitions and len(self) > 1:
            self._route_ports = [int(self._split_config(index)[1]["port"]) for index in range(len(self))]

    def url_of(self, index: int) -> str:
        """Return the URL of one server. Connecting to it requires an identity."""
        return self._urls[index]

    async def elect(self, stream: str, index: int, *, timeout_s: float = 20.0) -> None:
        """Raise `ConfigurationError`, because no identity of a realm may change the leader of a stream."""
        raise ConfigurationError(
            f"no identity may change the leader of stream {stream}. Call leader() to find the server that leads it."
        )

    # Internals.

    def _name(self, index: int) -> str:
        return f"{self._realm.public.realm}-{index + 1}"

    def _home(self, index: int) -> Path:
        return self._realm.server(index + 1).absolute()

    def _furnish(self, index: int) -> str:
        """Return the name of the realm's own configuration, or write a copy that uses the relays."""
        if self._relays is None or len(self) == 1:
            return "server.conf"
        others, cluster = self._split_config(index)
        relayed = config_text({"cluster": {**cluster, **self._relays.settings(index)}})
        (self._home(index) / _RELAYED).write_text(f"{others}\n{relayed}", "utf-8")
        return _RELAYED

    def _split_config(self, index: int) -> tuple[str, dict[str, Any]]:
        """Return a server's configuration without its ``cluster`` block, and the settings in that block."""
        path = self._home(index) / "server.conf"
        lines = path.read_text("utf-8").splitlines()
        for number, line in enumerate(lines):
            if line.startswith(_CLUSTER):
                return "\n".join(lines[:number] + lines[number + 1 :]), json.loads(line.removeprefix(_CLUSTER))
        raise ConfigurationError(f"{path} has no cluster setting. Use the unmodified file from `agentbus realm init`.")

    async def _send_across(self, source: int, target: int) -> None:
        publisher = Identity(self._operator).connection(self.url_of(source))
        subscriber = Identity(self._operator).connection(self.url_of(target))
        received = asyncio.Event()

        def receive(subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
            received.set()

        try:
            await publisher.connect(timeout_s=ASK_S)
            await subscriber.connect(timeout_s=ASK_S)
            subject = f"{self._realm.public.realm}.in.{ASKS_AS}.route-{source}-{target}"
            subscriber.subscribe(subject, receive)
            while not received.is_set():
                publisher.send(subject, b"")
                await asyncio.sleep(POLL_S)
        finally:
            await publisher.close()
            await subscriber.close()

    async def _asked(self, index: int, call: str, request: Mapping[str, Any]) -> dict[str, Any]:
        transport = Identity(self._operator).connection(self.url_of(index))
        answered: asyncio.Future[dict[str, Any]] = asyncio.get_running_loop().create_future()

        def receive(subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
            if not answered.done():
                answered.set_result(json.loads(body) if body else {"error": {"description": "JetStream is not up yet"}})

        try:
            async with asyncio.timeout(ASK_S):
                await transport.connect(timeout_s=ASK_S)
                inbox = f"{transport.inbox}.probe"
                transport.subscribe(inbox, receive)
                transport.send(f"$JS.API.{call}", json.dumps(request).encode(), reply=inbox)
                return await answered
        except (AgentBusError, TimeoutError) as error:
            return {"error": {"description": str(error) or "no answer"}}
        finally:
            await transport.close()


def _port(url: str) -> int:
    port = urlsplit(url).port
    if port is None:
        raise ConfigurationError(f"the realm's server {url!r} has no port")
    return port
