"""The folder of a hub and its sites in a realm with identities. It has the same methods as `PlainSiteFolder`.

A site needs no enroller. The hub's enroller renews the identities of the site's nodes, and creates the site's streams
again if the site loses its disk. ``agentbus realm renew`` writes new certificates into the sites' folders. Every site
has its own bucket ``checkpoints``, and the buckets that ``--bucket`` names.

When a node first connects to a site, the hub gives it an identity that is valid for an hour plus the ``--alone`` time.
The node still renews it at least every hour, so the ``--alone`` time is left when an outage starts. If the uplink may
be down at the first connection, enroll the node with ``--site``. A node whose identity has expired enrolls again
through its usual server when the uplink is back. ``agentbus identity revoke`` names the sites that have not received a
revocation, and each site fetches it a few seconds after its uplink is back.

If the hub is a single server, each change to the realm interrupts the live traffic of the uplinks for a moment. In a
cluster, each server accepts uplinks at its own host's address, and servers that share a host use consecutive ports.
After ``agentbus realm change --cluster``, run ``site add --update`` for each site, or the site connects only to the
first server.

A site's server can send and receive live messages, subscribe to the inboxes of nodes, copy the hub's outboxes and voter
sets, read and write the hub's buckets and sharding jobs, and fetch the settings of the NATS accounts. It cannot sign in
a node's name, enroll a node, or read the hub's log, dead letters, claims or history, or another site's streams. Nor can
it create, change, purge or delete a stream at the hub, change an account, or join the hub's cluster.

Stream data is delivered to a node's inbox, where a site's server could read it. A node at the hub therefore uses a
special inbox for such data, which uplinks do not carry. It does so only if it connects to a URL from its identity,
which is the default, and was started with an identity that was issued after the first ``site add``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import asdict
from pathlib import Path
from time import time
from typing import Any

from agentbus.errors import ConfigurationError
from agentbus.security.enroller._site_provisioning import set_up_site
from agentbus.security.realm._operator_folder import RealmFolder, write_for_machines
from agentbus.security.realm._server_push_and_drift import connect_as, push, take_over
from agentbus.security.realm._site_folders import make_hub, remove_site, write_site
from agentbus.transports._interface import Transport

from ..._operator_connection import open_realm
from ..._output import note
from .._realm._server_sync import copy_machine_files, shared


class RealmSiteFolder:
    """Reads and changes the sites of a realm's folder. Raises `ConfigurationError` if the realm is not a hub."""

    def __init__(self, folder: Path, url: str | None = None) -> None:
        self.folder = folder
        self._realm = open_realm(folder, url)
        state = self._realm.state
        if not state.uplinks:
            raise ConfigurationError(f"the realm in {folder} is not a hub yet. Run agentbus site init first.")
        self.realm, self.uplink, self.url = state.public.realm, state.uplinks[0], min(state.server_urls.items())[1]
        self.servers = [self._realm.server(number) for number in state.server_urls]

    @classmethod
    def create(cls, folder: Path, uplink: str) -> RealmSiteFolder:
        realm = RealmFolder(folder)
        make_hub(realm, uplink, int(time()))
        copy_machine_files(realm)
        note("Restart the servers that run from their server.conf, so that they accept sites.")
        return cls(folder)

    @property
    def sites(self) -> dict[str, dict[str, Any]]:
        """The options of each site."""
        state = self._realm.state
        return {name: {**asdict(site), "alone_s": state.public.sites[name]} for name, site in state.sites.items()}

    def write_site(self, name: str, options: Mapping[str, Any]) -> None:
        names = ("alone_s", "hosts", "listen", "port", "hub", "buckets")
        write_site(self._realm, name, int(time()), **{option: options[option] for option in names})

    def distribute_hub_config(self) -> None:
        """Put the hub's changed configuration into its machine files, and explain how it reaches the servers."""
        write_for_machines(self.folder)
        copy_machine_files(self._realm)
        note("The hub's configuration has changed. Restart the servers that run from their server.conf.")

    async def remove_site(self, name: str) -> None:
        """Unregister a site, and disconnect its server by revoking its key."""
        now_s = int(time())
        await take_over(self._realm, now_s)
        await push(self._realm, remove_site(self._realm, name, now_s), now_s, streams=True)
        await self.share()

    async def share(self) -> None:
        """Send the list of sites to the enrollers."""
        await asyncio.to_thread(shared, self._realm, "The enrollers have not received the change")

    def connect(self, address: str, timeout_s: float) -> AbstractAsyncContextManager[Transport]:
        """Connect as an operator to a URL or to ``HOST:PORT``. The default is the hub."""
        url = f"tls://{address}" if address and "://" not in address else address
        return connect_as(self._realm, "operator", int(time()), timeout_s, url)

    async def set_up_site(self, transport: Transport, name: str) -> None:
        await set_up_site(transport, self._realm.state, name)
