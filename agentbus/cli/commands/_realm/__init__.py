"""Create and manage a secure realm, in which the broker checks the identity and permissions of every node.

'init' creates the keys, the certificates and a file for each machine, and prints a join token if you pass --agent.
docs/deployment.md has the next steps.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from pathlib import Path
from time import time

from agentbus._concurrency._interrupts import run_async
from agentbus.errors import NotConnected
from agentbus.observability._log_setup import configure as configure_logs

from ..._common_options import (
    Subcommand,
    add_address,
    add_heal_names,
    add_subcommands,
    agent_names,
    count,
    port,
    tell,
    whole_seconds,
)
from ..._error_output import UsageError
from ..._operator_connection import folder_command, open_realm
from ..._output import line, note
from . import _change, _join_token
from ._init_options import add_founding, demands_of, entity_words, files_of, layout_of
from ._lockout import warn_of_lockout, warn_of_running_nodes
from ._members import check_names_by_hand, describe_keys, members_of, print_rows
from ._server_sync import addresses_changed, copy_machine_files, push_realm, pushed, shared, take_over


def configure(parser: ArgumentParser) -> None:
    add_subcommands(
        parser,
        {
            "init": Subcommand(summary="create a realm in a folder", configure=_init_words, execute=_init),
            "show": Subcommand(
                summary="show a realm's settings, and every key that can still connect or renew",
                configure=_show_words,
                execute=_show,
            ),
            "change": Subcommand(
                summary="add or remove buckets, jobs, escrow ledgers, entities and servers",
                configure=_change.configure,
                execute=_change.execute,
            ),
            "push": Subcommand(
                summary="send the realm's current settings to the servers", configure=_push_words, execute=_push
            ),
            "renew": Subcommand(
                summary="renew the servers' TLS certificate, enroller.id and joiner.id",
                configure=_renew_words,
                execute=_renew,
            ),
            "join-token": Subcommand(
                summary="create, list or revoke the tokens with which any number of nodes can join",
                configure=_join_token.configure,
                execute=_join_token.execute,
            ),
            "rotate": Subcommand(summary="replace the signing key of a role", configure=_rotate_words, execute=_rotate),
            "token": Subcommand(
                summary="create a one-time token that admits one node", configure=_token_words, execute=_token
            ),
        },
    )


def execute(arguments: Namespace) -> int:
    run = {
        "init": _init,
        "show": _show,
        "change": _change.execute,
        "push": _push,
        "renew": _renew,
        "rotate": _rotate,
        "token": _token,
        "join-token": _join_token.execute,
    }[arguments.act]
    return run(arguments)


def _folder(parser: ArgumentParser) -> None:
    parser.add_argument("folder", type=Path, metavar="DIR", help="the realm's folder")


def _init_words(parser: ArgumentParser) -> None:
    _folder(parser)
    add_founding(parser.add_argument)
    parser.add_argument(
        "--cluster",
        type=count,
        metavar="N",
        help="the number of servers; two or more servers form a cluster (default: one for each --host)",
    )
    parser.add_argument(
        "--host",
        action="append",
        default=[],
        help="the host name or address that clients connect to; give it once for all servers, or once per server "
        "(default: 127.0.0.1)",
    )
    parser.add_argument("--port", type=port, default=4222, help="the first server's port (default: 4222)")
    parser.add_argument(
        "--listen",
        default="",
        help="the address to listen on (default: 0.0.0.0 for several hosts, otherwise 127.0.0.1)",
    )
    _join_token.add_token_agents(parser)


def _init(arguments: Namespace) -> int:
    from agentbus.security.realm._creation import create
    from agentbus.security.realm._server_folders import is_loopback

    from ._layout_checks import check_new_realm

    layout = layout_of(arguments)
    servers = arguments.cluster or len(arguments.host) or 1
    check_new_realm(layout, servers)
    agents = _join_token.token_agents(arguments) if arguments.agent or arguments.heal else None
    realm = create(
        arguments.folder,
        layout,
        now_s=int(time()),
        hosts=arguments.host or ["127.0.0.1"],
        port=arguments.port,
        servers=servers,
        listen=arguments.listen,
        admission=demands_of(arguments),
    )
    token = {} if agents is None else {"join_token": _join_token.new_token(realm, agents)}
    tell(arguments, {**files_of(realm), **token})
    if len({*arguments.host}) == 1 and not arguments.listen and not is_loopback(arguments.host[0]):
        note(
            "The server listens only on 127.0.0.1. For nodes on other machines, create the realm with --listen 0.0.0.0"
        )
    if len({*arguments.host}) > 1 and arguments.listen not in ("", "0.0.0.0", "::"):
        note(
            f"warning: every server listens on {arguments.listen}. If they run on several machines, leave out --listen."
        )
    if realm.state.servers == 2:
        note("warning: a cluster of two servers cannot store anything while one server is down. Use three servers.")
    return 0


def _show_words(parser: ArgumentParser) -> None:
    parser.description = (
        "Show a realm's settings, and every key that can still connect or renew, with its agents and the id of the "
        "join token with which it last joined. The token is 'none' if the node was admitted without a token, and "
        "'unknown' if the register has no record of the token that admitted it. A key is 'valid', 'expired' (it can "
        "renew for seven days), 'replaced' (its node has a newer key) or 'unregistered'. An unregistered key has "
        "connected to a server but is not in the register, for example after a restore. At a site, such a key is "
        "listed only after its next renewal. The temporary keys of commands and of the machines' enrollers are not "
        "listed."
    )
    _folder(parser)
    add_address(parser)


def _show(arguments: Namespace) -> int:

    from agentbus.security._nkeys import public_nkey
    from agentbus.security.realm._admission_config import read_demands
    from agentbus.security.realm._certificates import end_of

    realm = open_realm(arguments.folder, arguments.url)
    public, demands = realm.public, read_demands(realm.enroller)
    known = members_of(realm)
    keys = describe_keys(known)
    members = [
        member
        for member in known.register.members
        if member.until_s > time() and public_nkey(member.key) not in realm.state.revoked
    ]
    tell(
        arguments,
        {
            **files_of(realm),
            "operator": public.operator,
            "account": public.account,
            **{f"role_{role}": list(keys) for role, keys in public.roles.items()},
            "buckets": [f"{name}={','.join(keys)}" for name, keys in realm.state.layout.buckets.items()],
            "jobs": list(realm.state.layout.jobs),
            "escrows": list(realm.state.layout.escrows),
            "entities": entity_words(realm.state.layout),
            "rooms": [f"{name}={room}" for name, room in realm.state.layout.rooms.items()],
            **({"sites": sorted(realm.state.sites)} if realm.state.uplinks else {}),
            "revoked": list(realm.state.revoked),
            "admit": list(demands.admit),
            "quota": demands.quota,
            "probation_s": demands.probation_s or "",
            "enrolled": sorted(member.node for member in members),
            "voting": sorted(member.node for member in members if member.votes(time())),
            "certificate_until": end_of(realm.certificate).isoformat(),
            **({"members": keys} if arguments.json else {}),
        },
    )
    if not arguments.json:
        line("")
        print_rows(keys)
    return 0


def _push_words(parser: ArgumentParser) -> None:
    parser.description = (
        "Send the realm's current settings to the servers. After an upgrade, this migrates the folder, the roles' "
        "permissions and the streams. It creates the machine files if the realm has none. If the migration is "
        "interrupted, run the command again. The command also "
        "raises a cluster's storage limit to the number of servers times disk_bytes in realm.json. "
        "Every command that changes the realm also pushes. It first reads the servers' revocations, so that an old "
        "copy of the folder cannot undo one, and refuses to run if another copy has rotated a signing key. It stores "
        "the settings, manual enrolments and one-time tokens in the enrollers' register, and rewrites the machine "
        "files. Copy these "
        "files only if a command asks you to, or after you have edited a server.conf or enroller/admission.json and "
        "pushed. A running server applies a changed file within a second, and ignores an older file. A server with an "
        "empty disk and an old file accepts revoked keys and replaced tokens until it reaches a server that knows the "
        "change. If all disks were lost, this lasts until you restore a backup or push."
    )
    _folder(parser)
    add_address(parser)
    parser.add_argument(
        "--machines",
        action="store_true",
        help="list the machine files. If the realm has none yet, migrate the realm even if its register.json is out of "
        "date. The missing members are then taken from the voter set, and all one-time tokens are dropped",
    )
    parser.add_argument(
        "--register",
        type=Path,
        metavar="FILE",
        help="for a realm without machine files: the register.json of an enroller that ran from a copy of enroller/",
    )


def _push(arguments: Namespace) -> int:
    from ._folder_migration import open_any_realm

    realm = open_any_realm(arguments.folder, arguments.url)
    converts = realm.lacks_machine_files
    if arguments.register and not converts:
        note("--register is ignored, because the realm already has machine files and a shared register.")
    updated = push_realm(realm, register=arguments.register, force=arguments.machines)
    machines = {"machines": files_of(realm)["machines"]} if converts or arguments.machines else {}
    tell(arguments, {"told": updated, **machines})
    if converts:
        note(
            "The realm now has machine files. Start your enroller again, with a new copy of enroller/ if it runs "
            "elsewhere. Alternatively, on each machine in turn, stop nats-server and run: agentbus server HOST.server "
            "--data FOLDER. FOLDER is the folder in which that nats-server ran, and which contains jetstream/."
        )
    return 0


def _renew_words(parser: ArgumentParser) -> None:
    parser.description = (
        "Renew the servers' TLS certificate, enroller.id and joiner.id. After --host, copy the machine files and each "
        "site's server.conf again. A machine with a new host name gets a new key, and the other servers refuse its old "
        "key. For servers that run from their server.conf, copy servers/tls to their machines, and run "
        "'nats-server --signal reload'. If all addresses change, restart the nodes with new join tokens."
    )
    _folder(parser)
    add_address(parser)
    parser.add_argument(
        "--no-push",
        action="store_true",
        help="change only the realm's folder, which the servers read at their next start",
    )
    parser.add_argument(
        "--host",
        action="append",
        default=[],
        help="a new host name or address for clients to connect to; give it once for all servers, or once per server",
    )


def _renew(arguments: Namespace) -> int:

    from agentbus.security.realm._certificates import end_of
    from agentbus.security.realm._server_push_and_drift import reload
    from agentbus.security.realm._site_folders import renew_site_certificates, rewrite_site_configs

    configure_logs("error")
    realm = open_realm(arguments.folder, arguments.url)
    now_s = int(time())
    before = open_realm(arguments.folder, arguments.url)  # Running servers are still reached with the old settings.
    expired = end_of(realm.certificate).timestamp() <= now_s
    until = realm.renew(now_s, arguments.host)
    renew_site_certificates(realm, now_s)
    moved_sites = realm.state.uplinks != before.state.uplinks
    if moved_sites:
        rewrite_site_configs(realm, now_s)
    if realm.state.sites:
        files = "server.conf and tls/" if moved_sites else "tls/"
        note(f"Copy the new {files} from each folder in {realm.folder / 'sites'} to its site, and restart its server.")
    try:
        updated = [] if arguments.no_push else run_async(reload(before, now_s, timeout_s=1.0 if expired else 5.0))
    except NotConnected:
        if not expired:
            raise
        updated = []  # No client can connect to a server with that certificate, so it cannot be asked to reload.
    if expired and not updated:
        note("The old certificate has expired. Restart the servers that use it, or send SIGHUP to them.")
    if updated:
        shared(realm, "The enrollers have not received the change")
    if arguments.host:
        copy_machine_files(realm)
    else:
        note(f"If an enroller runs from a copy of {realm.enroller}, copy the new enroller.id there.")
    if realm.public.urls != before.public.urls:
        addresses_changed(realm, before.public.urls)
    moved = {"urls": [*realm.state.server_urls.values()]} if arguments.host else {}
    tell(arguments, {"certificate_until": until.isoformat(), **moved, "told": updated})
    return 0


def _rotate_words(parser: ArgumentParser) -> None:
    parser.description = (
        "Replace the signing key of a role. Until you have copied the machine files again, the machines sign with the "
        "previous key. After --cut or a second rotation, they cannot issue identities for that role until then. "
        "Without --cut, stored durable events of the old key's identities are accepted for 31 days, so a key that "
        "leaks during that time can forge backdated events. After rotating the role joiner or enroller, distribute the "
        "new joiner.id and new join tokens. The old ones work until the next rotation of that role, or stop at once "
        "with --cut. Running nodes receive the new key within seconds, and renew their identities as soon as an "
        "enroller has it. The command warns of the identities that it locks out."
    )
    _folder(parser)
    add_address(parser)
    parser.add_argument("role", help="the role: agent, observer, operator, enroller, joiner or approver")
    parser.add_argument(
        "--cut",
        action="store_true",
        help="invalidate everything that the previous key has signed, because that key has leaked. Servers apply this "
        "at once, and running nodes shortly afterwards",
    )
    parser.add_argument(
        "--no-push",
        action="store_true",
        help="change only the files in the realm's folder; update the servers later with 'agentbus realm push'",
    )


def _rotate(arguments: Namespace) -> int:

    realm = open_realm(arguments.folder, arguments.url)
    if arguments.role not in realm.public.roles:
        raise UsageError(f"no role {arguments.role!r}. The roles are {', '.join(realm.public.roles)}")
    now_s = int(time())
    there = not arguments.no_push and take_over(realm, now_s)
    warn_of_lockout(realm, arguments.role, cut=arguments.cut, connect=there)
    if there and not arguments.cut:
        warn_of_running_nodes(realm, arguments.role)
    now_s = int(time())  # The removed key's events count until this time, and the checks may have taken seconds.
    removes_key = arguments.cut or len(realm.public.roles[arguments.role]) > 1
    jwt = realm.rotate(arguments.role, now_s, keep=not arguments.cut)
    updated = [] if arguments.no_push else pushed(realm, jwt, now_s, there=there)
    tell(arguments, {"role": arguments.role, "key": realm.public.roles[arguments.role][0], "told": updated})
    if arguments.role in realm.state.machine_roles:
        copy_machine_files(realm)
    if arguments.role not in ("joiner", "enroller"):
        doctor = folder_command(realm, "doctor")
        note(f"Before you rotate this role again, check that no node is behind: {doctor}")
    else:
        when = "now" if removes_key else "before you rotate this role again"
        note(f"Give the nodes a new join token {when}. Print one with: agentbus realm join-token DIR --agent NAME")
    return 0


def _token_words(parser: ArgumentParser) -> None:
    _folder(parser)
    add_address(parser)
    parser.add_argument(
        "file",
        type=Path,
        metavar="FILE",
        help="the file to write, with mode 0600",
    )
    parser.add_argument("--node", required=True, metavar="NAME", help="the name of the node to admit")
    parser.add_argument("--role", default="agent", help="the node's role (default: agent)")
    parser.add_argument(
        "--agent",
        action="append",
        default=[],
        metavar="NAME",
        help="an agent that the node may host, or '*' for any agent; repeatable",
    )
    add_heal_names(parser)
    parser.add_argument(
        "--gateway", action="store_true", help="trust the node to set the end user of a message (ctx.user)"
    )
    parser.add_argument(
        "--job",
        action="append",
        default=[],
        metavar="NAME",
        help="a sharded job that the node may work on; repeatable",
    )
    parser.add_argument(
        "--valid",
        type=whole_seconds,
        default=86400,
        metavar="TIME",
        help="how long the token is valid (default: 86400 s)",
    )


def _token(arguments: Namespace) -> int:

    from agentbus.security.enroller._one_time_tokens import make_token
    from agentbus.security.realm._identity_issuer import Wanted

    realm = open_realm(arguments.folder, arguments.url)
    check_names_by_hand(realm, Wanted(key=b"", node=arguments.node, role=arguments.role, names=agent_names(arguments)))
    token = make_token(
        realm,
        arguments.file,
        node=arguments.node,
        role=arguments.role,
        names=agent_names(arguments),
        jobs=tuple(arguments.job),
        gateway=arguments.gateway,
        until_s=time() + arguments.valid,
    )
    shared(realm, "The enrollers have not received the token yet")
    tell(arguments, {"token": str(arguments.file), "node": token.node, "role": token.role, "agents": list(token.names)})
    return 0
