"""The permissions in a realm with sites: what the roles gain, and what each uplink may carry. No I/O happens here.

A site has one leaf connection for each account, and the hub enforces the permissions of each connection:

* ``users`` carries live traffic, and the requests of nodes to the hub's buckets and sharding jobs.
* ``streams`` carries only the copies between streams. Each pair of places has its own delivery subjects.
* ``system`` carries only the accounts' JWTs.

A site cannot create, change, purge or delete a stream at the hub. It cannot read the hub's log, which has the events of
the other sites, nor the hub's dead letters, claims or history. It cannot reach another site's streams.

A member chooses the subject of JetStream's reply, and the server forwards that reply over ``users`` without checking
the member's permissions. That connection therefore carries no call that purges or deletes. It carries the writes to
the hub's buckets and jobs on subjects that cannot be reply subjects (see `_site_write_route`), and
likewise the calls with which the enroller removes a site's finished events.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from ..._support._storage_defaults import HUB
from ...messaging._sites._site_server_config import server_name
from ._permissions import Layout, Permissions, permissions, trimming
from ._site_write_route import UPLINK_WRITES, WRITE_REPLIES

ACCOUNT_QUERY = "$SYS.REQ.SERVER.PING.ACCOUNTZ"
"""The subject on which a server reports the JWT that it has for an account."""
_HUB_API = f"$JS.{HUB}.API"
_READ = ("STREAM.INFO", "STREAM.MSG.GET")
_MAKE = ("STREAM.INFO", "STREAM.CREATE", "STREAM.UPDATE")
_DOMAIN_SUBJECTS = {"STREAM.>": "$JS.API.STREAM.>", "CONSUMER.>": "$JS.API.CONSUMER.>", "$KV.>": "$KV.>"}
_OUTBOXES = ("out", "content_out")


def site_inbox(site: str) -> str:
    """Return the prefix of the subjects on which a site's server may answer the operator."""
    return f"_SITE.{site}"


def trimming_route(site: str) -> str:
    """Return what replaces ``$JS.API`` in the calls with which the hub's enroller trims a site's streams."""
    return f"_R_.trim.{site}"


def with_sites(layout: Layout) -> dict[str, Permissions]:
    """Return the permissions of every role in a realm with sites."""
    realm = layout.realm
    outboxes = [f"agentbus_{realm}_{kind}" for kind in _OUTBOXES]
    progress = [f"$JS.*.API.STREAM.INFO.agentbus_{realm}_{kind}" for kind in ("log", "out")]
    reading = [*(f"$JS.API.{verb}.{stream}" for stream in outboxes for verb in _READ), *progress]
    making = [f"$JS.API.{verb}.{stream}" for stream in outboxes for verb in _MAKE]
    making += [f"$JS.*.API.{verb}.*" for verb in _MAKE]
    cleaning = [f"$JS.API.STREAM.{verb}.{stream}" for stream in outboxes for verb in ("PURGE", "MSG.DELETE", "DELETE")]
    probes = ("CREATE", "INFO", "MSG.NEXT", "DELETE")  # for the search for damaged replicas
    probing = [f"$JS.API.CONSUMER.{verb}.{stream}.*" for stream in outboxes for verb in probes]
    trims = trimming(layout, outboxes)
    skipped = [f"{realm}.local.>", f"{realm}.content.>"]  # for the events that the hub has failed to copy from a site
    added = {
        "agent": reading,
        "enroller": [
            *making,
            *skipped,
            *trims,
            *(each.replace("$JS.API.", f"{trimming_route('*')}.") for each in trims),
        ],
        "operator": [
            *reading,
            *making,
            *cleaning,
            *probing,
            f"{realm}.local.>",
            f"$JS.*.API.STREAM.MSG.GET.{outboxes[0]}",
        ],
    }
    return {
        role: replace(
            own, publish=(*_also_at_hub(own.publish), *added.get(role, ())), mute=tuple(_also_at_hub(own.mute))
        )
        for role, own in permissions(layout).items()
    }


def domain_mappings(sites: Collection[str], hub_cluster: str) -> dict[str, list[dict[str, object]]]:
    """Return the mappings with which each place answers the requests for its own JetStream domain.

    nats-server adds such mappings to the users' account when an uplink connects, and removes them whenever the account
    changes, for example by a revocation. The account must therefore contain them. Each mapping is limited to one
    cluster, and a site's server counts as a cluster that has the server's name. A hub with a single server has no
    cluster name, so `push` reconnects its uplinks instead.
    """
    clusters = {site: server_name(site) for site in sites} | ({HUB: hub_cluster} if hub_cluster else {})
    routes = [(f"{trimming_route(site)}.>", "$JS.API.>", server_name(site)) for site in sites]
    for domain, cluster in clusters.items():
        routes += [(f"$JS.{domain}.API.{suffix}", target, cluster) for suffix, target in _DOMAIN_SUBJECTS.items()]
    return {source: [{"subject": target, "weight": 100, "cluster": cluster}] for source, target, cluster in routes}


def _also_at_hub(subjects: tuple[str, ...]) -> list[str]:
    """Add the subjects by which a node at a site makes the same requests to the hub."""
    stored = [subject for subject in subjects if subject.startswith(("$JS.API.", "$KV."))]
    return [*subjects, *(f"{_HUB_API}.{subject.removeprefix('$JS.API.')}" for subject in stored)]


def link_permissions(realm: str, site: str) -> dict[str, Permissions]:
    """Return what a site may send to the hub (`publish`) and receive from it (`subscribe`), for each connection."""
    updates = ("$SYS.REQ.CLAIMS.UPDATE", "$SYS.REQ.ACCOUNT.*.CLAIMS.UPDATE")
    system = Permissions(
        publish=("$SYS.REQ.CLAIMS.PACK", f"{site_inbox(site)}.>"),
        subscribe=("$SYS._INBOX.>", "$SYS._INBOX_.>", ACCOUNT_QUERY, *updates),
    )
    return {"users": _users_link(realm, site), "streams": _streams_link(realm, site), "system": system}


def _users_link(realm: str, site: str) -> Permissions:
    # Buckets and jobs may be added later. The link therefore allows all streams except the realm's fixed ones.
    kinds = ("log", "dead", "seen", "content", "history", "epochs", "register", *_OUTBOXES)
    fixed = [f"agentbus_{realm}_{kind}" for kind in kinds]
    reads = ("STREAM.MSG.GET.{}", "CONSUMER.CREATE.{}.*", "CONSUMER.INFO.{}.*", "CONSUMER.MSG.NEXT.{}.*")
    live = (*(f"{realm}.{kind}.>" for kind in ("ev", "to", "any", "all", "call", "closed", "in")), f"{realm}.why")
    return Permissions(
        publish=(
            *live,
            "$SRV.>",
            UPLINK_WRITES,
            *(f"{_HUB_API}.{call.format('*')}" for call in ("STREAM.INFO.{}", *reads)),
            *_flow_control("*"),
        ),
        mute=(
            *(f"{_HUB_API}.{call.format(stream)}" for stream in fixed for call in reads),
            *(f"{_HUB_API}.STREAM.INFO.agentbus_{realm}_{kind}" for kind in ("dead", "seen", "history")),
            *(subject for stream in fixed for subject in _flow_control(stream)),
        ),
        subscribe=(
            *live,
            "$SRV.>",
            WRITE_REPLIES,
            *(f"$JS.{site}.API.{verb}.*" for verb in dict.fromkeys((*_READ, *_MAKE))),
        ),
        # The subjects of consumers have more tokens than the replies of the API, which a site sends to the hub's nodes.
        deaf=(f"{realm}.in.*.own.{HUB}.*.*.*.>",),
    )


def _streams_link(realm: str, site: str) -> Permissions:
    down = [f"agentbus_{realm}_{kind}" for kind in (*_OUTBOXES, "epochs")]
    up = [f"agentbus_{realm}_{kind}" for kind in (*_OUTBOXES, "history")]
    replies = "$JSC.R.>"
    return Permissions(
        publish=(
            *(f"{_HUB_API}.CONSUMER.CREATE.{stream}{rest}" for stream in down for rest in ("", ".>")),
            *(subject for stream in down for subject in _flow_control(stream)),
            f"$JS.COPY.{site}.{HUB}.>",
            replies,
        ),
        subscribe=(
            f"$JS.{site}.API.CONSUMER.>",
            *(subject for stream in up for subject in _flow_control(stream)),
            f"$JS.COPY.{HUB}.{site}.>",
            replies,
        ),
    )


def _flow_control(stream: str) -> tuple[str, str]:
    """Return the subjects of a stream's flow-control replies. The newer format starts with a domain and an account."""
    return f"$JS.FC.{stream}.*.*", f"$JS.FC.*.*.{stream}.>"
