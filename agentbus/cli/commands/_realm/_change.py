"""``agentbus realm change``: change the buckets, jobs, ledgers, entities or servers of a realm."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from pathlib import Path
from time import time
from typing import TYPE_CHECKING, Any

from agentbus._concurrency._interrupts import run_async
from agentbus.observability._log_setup import configure as configure_logs

from ..._common_options import add_address, count, tell
from ..._error_output import UsageError
from ..._operator_connection import open_realm
from ..._output import note
from . import _resize
from ._init_options import add_contents, buckets_of, entities_of, entity_words
from ._server_sync import addresses_changed, pushed, take_over

if TYPE_CHECKING:
    from agentbus.security.realm._operator_folder import RealmFolder

KINDS = {"bucket": "a bucket", "job": "a sharded job", "escrow": "an escrow ledger", "entity": "an entity class"}
UNITS = {"": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}


def configure(parser: ArgumentParser) -> None:
    parser.description = (
        "Add or remove buckets, jobs, escrow ledgers, entities and servers. --room can only enlarge. "
        "--cluster keeps the sequence numbers of messages and the positions of subscribers, and "
        "leaves the old data in servers/1/jetstream.before."
    )
    parser.add_argument("folder", type=Path, metavar="DIR", help="the realm's folder")
    add_address(parser)
    add_contents(parser.add_argument)
    for word, what in KINDS.items():
        parser.add_argument(
            f"--remove-{word}",
            action="append",
            default=[],
            metavar="NAME",
            help=f"remove {what} but keep its data; repeatable",
        )
    parser.add_argument(
        "--delete-data", action="store_true", help="also delete the data of removed buckets, jobs, ledgers and entities"
    )
    parser.add_argument(
        "--room",
        action="append",
        default=[],
        metavar="NAME=SIZE",
        help="set the maximum size of a bucket, an escrow ledger or an entity, for example bank=2GiB; repeatable",
    )
    parser.add_argument(
        "--cluster",
        type=count,
        metavar="N",
        help="convert a single server into a cluster of N servers and keep its data; stop the server first",
    )
    parser.add_argument(
        "--host",
        action="append",
        default=[],
        help="with --cluster: the host name or address that clients connect to; give it once for all servers, or "
        "once per server",
    )
    parser.add_argument(
        "--listen",
        default="",
        help="with --cluster or --add-server: the address to listen on (default: 0.0.0.0 for several hosts, otherwise "
        "the first server's address)",
    )
    _resize.configure(parser)
    parser.add_argument(
        "--no-push",
        action="store_true",
        help="change only the files in the realm's folder; update the servers later with 'agentbus realm push'",
    )


def execute(arguments: Namespace) -> int:

    contents = (*KINDS, *(f"remove_{kind}" for kind in KINDS), "room")
    given = [name for name in contents if getattr(arguments, name)]
    if arguments.replicas and not arguments.remove_server:
        raise UsageError("--replicas goes with --remove-server. To add replicas, use agentbus cluster --replicas")
    if arguments.add_server or arguments.remove_server:
        _check_resizing(arguments, given)
        _resize.resize(arguments, open_realm(arguments.folder, arguments.url))
        return 0
    if arguments.cluster is not None and given:
        raise UsageError(
            "--cluster cannot be combined with other changes. "
            f"Change --{given[0].replace('_', '-')} in a separate command"
        )
    if (arguments.host or arguments.listen) and arguments.cluster is None:
        raise UsageError(
            "--host goes with --cluster. To add a server, use --add-server. To move a server, use agentbus realm "
            "renew --host"
        )
    if arguments.cluster is None and not given:
        raise UsageError(
            "nothing to change. Give --bucket, --job, --escrow, --entity, --remove-..., --room, "
            "--add-server or --cluster"
        )
    removes = [name for name in given if name.startswith("remove_")]
    if arguments.delete_data and (not removes or arguments.no_push):
        raise UsageError(
            "--delete-data goes with --remove-bucket, --remove-job, --remove-escrow or --remove-entity, "
            "without --no-push"
        )
    if arguments.delete_data and (both := _removed_and_added(arguments)):
        raise UsageError(f"--delete-data: {both} is removed and added at once; remove it first, and add it afterwards")
    realm = open_realm(arguments.folder, arguments.url)
    (_grow if arguments.cluster is not None else _change)(arguments, realm)
    return 0


def _check_resizing(arguments: Namespace, changes: list[str]) -> None:
    if len(arguments.add_server + arguments.remove_server) > 1:
        raise UsageError("servers are added and removed one at a time. Use a separate command for each server")
    unused = ("cluster", "host", "no_push", "delete_data", *(["listen"] if arguments.remove_server else []))
    if others := changes + [name for name in unused if getattr(arguments, name)]:
        option = "--add-server" if arguments.add_server else "--remove-server"
        raise UsageError(f"{option} cannot be combined with --{others[0].replace('_', '-')}. Remove that option")


def _removed_and_added(arguments: Namespace) -> str:
    """Return a name that is both removed and added. The enroller would see no change and not recreate its data."""
    added = {kind: [word.partition("=")[0] for word in getattr(arguments, kind)] for kind in KINDS}
    return min(
        (name for kind, new in added.items() for name in getattr(arguments, f"remove_{kind}") if name in new),
        default="",
    )


def _change(arguments: Namespace, realm: RealmFolder) -> None:

    from agentbus.security.realm._permissions import beside, without
    from agentbus.security.realm._server_push_and_drift import delete_data

    from ._layout_checks import check_keeps_checkpoints, check_room, existing_streams

    now_s = int(time())
    reachable = not arguments.no_push and take_over(realm, now_s)
    before = realm.state.layout
    left = without(
        before,
        buckets=arguments.remove_bucket,
        jobs=arguments.remove_job,
        escrows=arguments.remove_escrow,
        entities=arguments.remove_entity,
    )
    layout = beside(
        left,
        buckets=buckets_of(arguments.bucket),
        jobs=arguments.job,
        escrows=arguments.escrow,
        entities=entities_of(arguments.entity, realm.state.sites),
        rooms=dict(map(_room, arguments.room)),
    )
    gone = sorted({*before.streams} - {*left.streams})
    check_keeps_checkpoints(before, layout)
    if layout != left:
        existing = run_async(existing_streams(realm, now_s)) if reachable else {}
        deleted = gone if arguments.delete_data else ()
        check_room(realm.state, layout, {name: each for name, each in existing.items() if name not in deleted})
    # Delete first, while the permission exists. After a failure, the command can be repeated.
    if arguments.delete_data:
        if remote := before.entity_sites.keys() & arguments.remove_entity:
            raise UsageError(f"the hub cannot delete the data of {min(remote)} at its site. Leave out --delete-data.")
        run_async(delete_data(realm, gone, now_s, timeout_s=5.0 if reachable else 1.0))
    jwt = realm.change(layout, now_s)
    fields: dict[str, Any] = {
        "buckets": [f"{name}={','.join(keys)}" for name, keys in layout.buckets.items()],
        "jobs": list(layout.jobs),
        "escrows": list(layout.escrows),
        "entities": entity_words(layout),
        "rooms": [f"{name}={room}" for name, room in layout.rooms.items()],
        "deleted" if arguments.delete_data else "kept": gone,
        "told": [] if arguments.no_push else pushed(realm, jwt, now_s, there=reachable),
    }
    tell(arguments, fields)


def _grow(arguments: Namespace, realm: RealmFolder) -> None:

    from agentbus.security.realm._stream_migration_to_cluster import grow

    configure_logs("error")
    old_urls = realm.public.urls
    streams = run_async(grow(realm, arguments.cluster, arguments.host, int(time()), listen=arguments.listen))
    servers = [str(realm.server(number + 1)) for number in range(realm.state.servers)]
    tell(arguments, {"servers": servers, "urls": list(realm.public.urls), "streams": streams})
    addresses_changed(realm, old_urls)
    note(f"Copy each server's folder and its file ({', '.join(realm.state.machines)}) to the server's machine.")
    note("Then run on each machine: agentbus server FILE --data FOLDER")


def _room(word: str) -> tuple[str, int]:
    name, _, size = word.partition("=")
    number = size.rstrip("KMGiB")
    unit = UNITS.get(size[len(number) :])
    if unit is None or not (number.isdecimal() and number.isascii()):
        raise UsageError(f"--room {word}: write NAME=SIZE, as in bank=2GiB")
    return name, int(number) * unit
