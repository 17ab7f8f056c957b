"""The route of a site's writes to the hub's buckets and jobs, which no reply can take. This module does no I/O.

A member chooses the subject of JetStream's reply, and an uplink forwards that reply without checking the member's
permissions. The uplink therefore carries writes only below ``_R_.``, which nats-server refuses as a client's reply
subject. Nodes publish to the usual subjects, and the servers rename them:

1. The site's server checks the node's permissions, and a service import passes the write to the streams' account. A
   reply ends here, because an import passes on the subject that JetStream published to, which is a generated one.
2. The streams' account maps the write below ``_R_.relay``, and a second import returns it to the users' account.
3. The users' account maps it below ``_R_.uplink``, and the uplink carries it.
4. The hub maps it to the subject of the stream.

The stored credentials of a site may not allow ``_R_.uplink``. Until ``site add --update``, such a site sends the usual
subjects instead.

Shorter routes do not work with nats-server 2.15.1:

* A mapping of the usual subjects in the users' account also applies to replies.
* The server crashes when a reply reaches an import that renames subjects.
* On the uplink of the streams' account, `WRITE_REPLIES` would match everything that the hub's streams send.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from ..._support._storage_defaults import HUB
from ...messaging._sites._site_server_config import server_name

_RELAY, _UPLINK = "_R_.relay", "_R_.uplink"
_HUB_KEYS = f"$JS.{HUB}.API.$KV.>"
UPLINK_WRITES = f"{_UPLINK}.>"
"""The subjects of writes on an uplink."""
WRITE_REPLIES = "_R_.>"
"""The subjects of the hub's acknowledgements. The users' account exports no other service that would reply here."""


def route_in_users_account(claims: dict[str, Any], realm: str, streams_account: str) -> None:
    """Add the route to the claims of the users' account, which must have its other imports and mappings already."""
    account = claims["nats"]
    account["imports"].append({**_service(_HUB_KEYS), "account": streams_account})
    account["exports"] = [_service(f"{_RELAY}.>")]
    renamed = {f"{_RELAY}.*.>": UPLINK_WRITES} | {f"{_UPLINK}.{stored}": stored for stored in _writes(realm).values()}
    account["mappings"] |= {source: [{"subject": target, "weight": 100}] for source, target in renamed.items()}


def route_in_streams_account(claims: dict[str, Any], realm: str, users_account: str, sites: Collection[str]) -> None:
    """Add the route to the claims of the streams' account, which must have its other exports already."""
    account = claims["nats"]
    account["exports"].append(_service(_HUB_KEYS))
    account["imports"] = [{**_service(f"{_RELAY}.>"), "account": users_account}]
    # The destinations of one mapping must differ, so each contains its site's name.
    account["mappings"] = {
        sent: [{"subject": f"{_RELAY}.{site}.{stored}", "weight": 100, "cluster": server_name(site)} for site in sites]
        for sent, stored in _writes(realm).items()
        if sites
    }


def _writes(realm: str) -> dict[str, str]:
    """Map the subjects that a node at a site publishes to the subjects that the hub stores."""
    return {_HUB_KEYS: "$KV.>", f"{realm}.shard.>": f"{realm}.shard.>"}


def _service(subject: str) -> dict[str, str]:
    return {"name": subject, "subject": subject, "type": "service"}
