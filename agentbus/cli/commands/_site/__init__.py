"""Set up a central hub, and sites that keep working offline. See docs/guides/sites.md.

A site's name consists of letters, digits, '-' and '_', and must differ from 'hub' and from the other sites. Outboxes
retain events for twice the --alone time, but at least for seven days. If the hub is down, 'add' writes the folder but
cannot register the site, whose events then wait in its outbox. Repeat the command later. With identities, the enroller
registers the site instead.

After 'add --update', copy the new files to the site, but not the folder 'jetstream', where the site stores its data. A
longer --alone time reaches the site's streams over the uplink. In a realm without identities, also run 'add --update'
after a server has lost its disk. Until then, such a hub copies no events, and such a site retains events for only seven
days. Never put an earlier copy of 'jetstream' on a new disk, because the hub would then skip new events.

'add --ping-max' sets ping_max on the site's server, and raises write_deadline to match. The hub's servers get the
largest value of any site. The setting applies to every client of these servers, so the servers also take longer to
detect a failed machine. 'rm' does not lower the hub's value. By default, the servers drop a connection that does not
answer for 8 s, so a node whose event loop is blocked for that long has to reconnect.

'rm' needs a running hub, and does not delete the site's folder. With identities, it revokes the site's key, and the hub
disconnects the site. Without identities, the site can exchange live messages until you stop its server.

'ls' works at the hub and at a site. While an uplink is down, it shows '?' for the events that wait at the other end. At
a site, it then counts the events that were published since the last contact. Earlier events may be waiting too.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from pathlib import Path

from ..._common_options import Subcommand, add_link, add_subcommands, blocking, port, whole_seconds
from . import _changes, _status


def configure(parser: ArgumentParser) -> None:
    add_subcommands(parser, _SUBCOMMANDS)


def execute(arguments: Namespace) -> int:
    return _SUBCOMMANDS[arguments.act].execute(arguments)


def _folder(parser: ArgumentParser) -> None:
    parser.add_argument("folder", type=Path, metavar="DIR", help="the hub's folder, which may be a realm's folder")


def _init_options(parser: ArgumentParser) -> None:
    _folder(parser)
    parser.add_argument("--hub", required=True, metavar="HOST:PORT", help="the address at which sites reach the hub")
    plain = parser.add_argument_group("options for a realm without identities")
    plain.add_argument("--realm", help="the realm's name (default: default)")
    plain.add_argument("--listen", help="the address on which the hub accepts nodes (default: 127.0.0.1)")
    plain.add_argument("--port", type=port, help="the port on which the hub accepts nodes (default: 4222)")


def _site(parser: ArgumentParser) -> None:
    _folder(parser)
    parser.add_argument("name", metavar="NAME", help="the site's name")
    parser.add_argument("--url", help="the URL at which this command reaches the hub (default: the hub's own URL)")


def _add_options(parser: ArgumentParser) -> None:
    _site(parser)
    parser.add_argument(
        "--alone",
        type=whole_seconds,
        metavar="TIME",
        help="how long the site must be able to work without its connection to the hub (default: 1d)",
    )
    parser.add_argument("--listen", help="the address on which the site accepts nodes (default: 127.0.0.1)")
    parser.add_argument(
        "--port",
        type=port,
        help="the port on which the site accepts nodes (default: 4222, or the next unused port if the hub is on "
        "the same machine)",
    )
    parser.add_argument(
        "--hub",
        metavar="HOST:PORT",
        help="the hub's address, as seen from this site (default: the address given to 'agentbus site init')",
    )
    parser.add_argument(
        "--ping-max",
        type=int,
        metavar="N",
        help="the number of pings, sent 2 s apart, that may go unanswered before a server closes a connection; "
        "raise it for a slow uplink (default: 3)",
    )
    parser.add_argument(
        "--update", action="store_true", help="write an existing site's files again; omitted options keep their values"
    )
    secure = parser.add_argument_group("options for a realm with identities")
    secure.add_argument(
        "--host",
        action="append",
        help="a host name or address for the site's certificate; repeatable (default: localhost and the --listen "
        "address)",
    )
    secure.add_argument(
        "--bucket",
        action="append",
        metavar="NAME",
        help="give the site a local bucket with this name, separate from the hub's bucket; repeatable",
    )


def _rm_options(parser: ArgumentParser) -> None:
    _site(parser)
    parser.add_argument(
        "--force",
        action="store_true",
        help="remove the site even if it is unreachable, or has events that are still waiting to be copied",
    )


_SUBCOMMANDS = {
    "init": Subcommand(summary="write the hub's configuration", configure=_init_options, execute=_changes.init),
    "add": Subcommand(
        summary="write a site's configuration, and make the hub copy the site's events",
        configure=_add_options,
        execute=blocking(_changes.add),
    ),
    "rm": Subcommand(summary="remove a site from the hub", configure=_rm_options, execute=blocking(_changes.remove)),
    "ls": Subcommand(
        summary="show which sites are connected, and how many events are waiting to be copied",
        configure=add_link,
        execute=blocking(_status.show),
    ),
}
