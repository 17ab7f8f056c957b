"""A temporary realm with identities, for the ``--secure`` option of the demos.

The realm lives in the run's folder. It has nats-servers with TLS and permissions, and an enroller that creates its
streams. Each process gets its own identity, which is valid for an hour and has the permissions of an agent. All frames
are signed.
"""

from __future__ import annotations

import time
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from agentbus import Node, StreamLimits
from agentbus.security import Credentials, Identity, KeyPair
from agentbus.security.enroller._service import Enroller
from agentbus.security.realm._creation import create
from agentbus.security.realm._identity_issuer import Wanted
from agentbus.security.realm._operator_folder import ENROLLER, RealmFolder
from agentbus.security.realm._permissions import Layout
from agentbus.testing import RealmCluster
from agentbus.testing._nats_cluster import free_ports

VALID_S = 3600


class TemporaryRealm:
    """A running realm that issues identities.

    Args:
        realm: its folder.
        cluster: its servers.
    """

    def __init__(self, realm: RealmFolder, cluster: RealmCluster) -> None:
        self._realm = realm
        self.cluster = cluster

    def identity(self, node: str, names: Sequence[str], jobs: Sequence[str] = (), role: str = "agent") -> Path:
        """Create an identity for a node that may host these agents and work on these jobs. Return its file."""
        pair = KeyPair.create()
        wanted = Wanted(key=pair.key, node=node, role=role, names=tuple(names), jobs=tuple(jobs))
        path = self._realm.folder / f"{node}.id"
        self._realm.enroll(pair, wanted, int(time.time()), VALID_S).save(path)
        return path


@asynccontextmanager
async def secured(
    folder: Path, layout: Layout, *, streams: StreamLimits | None = None, servers: int = 1
) -> AsyncGenerator[TemporaryRealm]:
    """Create a realm, and run its servers and its enroller until the context ends.

    Args:
        folder: an empty folder for the realm.
        layout: the realm's name and jobs.
        streams: the limits of the realm's streams. By default, the enroller's limits apply.
        servers: the number of nats-servers. Several servers form a cluster.

    Raises:
        ServerFailed, NotConnected, StorageFailed: the realm does not start.
    """
    ports = free_ports(2 * servers if servers > 1 else 1)
    made = create(folder / "realm", layout, now_s=int(time.time()), ports=ports, servers=servers)
    enroller = Identity(Credentials.load(made.enroller / ENROLLER))
    async with (
        RealmCluster(made) as cluster,
        Node(identity=enroller, agents={"enroller": Enroller(made.enroller, streams=streams)}),
    ):
        yield TemporaryRealm(made, cluster)
