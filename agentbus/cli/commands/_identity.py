"""Create, enroll, show, rotate and revoke the identities of nodes.

An identity file (mode 0600) holds a node's secret key and its enrolment, a certificate that gives the key a name and
permissions. See docs/guides/identities.md.

Enroll locally with --realm-dir, or over the network with --joiner. Depending on the realm's settings, the enroller
requires --join-key, --voucher or --token. A proof of work is computed automatically.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from time import time
from typing import TYPE_CHECKING, Any

from agentbus._concurrency._interrupts import run_async
from agentbus.errors import ConfigurationError, DeadlineExceeded, Unauthorized
from agentbus.observability._log_setup import configure as configure_logs

from .._broker_connection import CommandNode
from .._common_options import Subcommand, add_address, add_heal_names, add_subcommands, agent_names, tell, whole_seconds
from .._error_output import UsageError
from .._operator_connection import open_realm
from .._output import note
from ._realm._members import check_names_by_hand, members_of
from ._realm._server_sync import copy_machine_files, pushed, shared, sites_waiting, take_over

if TYPE_CHECKING:
    from agentbus.security._credentials import Credentials
    from agentbus.security._nkeys import KeyPair
    from agentbus.security.realm._identity_issuer import Wanted
    from agentbus.security.realm._registry_file import RegistryFile


def configure(parser: ArgumentParser) -> None:
    add_subcommands(
        parser,
        {
            "new": Subcommand(
                summary="create a new key and save it in a file with mode 0600", configure=_file, execute=_new
            ),
            "show": Subcommand(
                summary="show an identity's node, role, agents and expiry time", configure=_file, execute=_show
            ),
            "request": Subcommand(
                summary="write an enrolment request that members can vouch for",
                configure=_request_words,
                execute=_request,
            ),
            "vouch": Subcommand(
                summary="vouch for the enrolment request of a new node", configure=_vouch_words, execute=_vouch
            ),
            "enroll": Subcommand(summary="enroll an identity in a realm", configure=_enroll_words, execute=_enroll),
            "rotate": Subcommand(
                summary="replace the key of an enrolled identity", configure=_rotate_words, execute=_rotate
            ),
            "revoke": Subcommand(
                summary="revoke an identity; this needs the secret keys in the realm's subfolder offline/",
                configure=_revoke_words,
                execute=_revoke,
            ),
        },
    )


def execute(arguments: Namespace) -> int:
    run = {
        "new": _new,
        "show": _show,
        "request": _request,
        "vouch": _vouch,
        "enroll": _enroll,
        "rotate": _rotate,
        "revoke": _revoke,
    }[arguments.act]
    return run(arguments)


def _file(parser: ArgumentParser) -> None:
    parser.add_argument("file", type=Path, metavar="FILE", help="the identity file")


def _new(arguments: Namespace) -> int:
    from agentbus.security._nkeys import KeyPair

    pair = KeyPair.create()
    pair.save(arguments.file)
    tell(arguments, {"key": pair.public, "file": str(arguments.file)})
    return 0


def _show(arguments: Namespace) -> int:
    from agentbus.security._credentials import Credentials, read_secret
    from agentbus.security._nkeys import KeyPair

    text = read_secret(arguments.file, "create one with agentbus identity new")
    if not text.lstrip().startswith("{"):
        tell(arguments, {"key": KeyPair.load(arguments.file).public, "enrolled": ""})
        return 0
    tell(arguments, described(Credentials.load(arguments.file)))
    return 0


def described(held: Credentials) -> dict[str, Any]:
    """Return the facts about an identity for display."""

    enrolled = held.enrolled
    return {
        "key": held.pair.public,
        "realm": enrolled.realm,
        "node": enrolled.node,
        "role": enrolled.role,
        "agents": list(enrolled.names),
        "jobs": list(enrolled.jobs),
        **({"gateway": True} if enrolled.gateway else {}),
        "until": datetime.fromtimestamp(enrolled.expires_s, UTC).isoformat(),
        "vote": _vote(held),
        "urls": [*filter(None, held.realm.urls)],
    }


def _vote(held: Credentials) -> str:
    """Return "yes" or "no" according to the voter set in the file, or "" if the identity is not in it yet."""
    from agentbus.security.electorate import Electorate

    try:
        known = Electorate(held.realm.realm, lambda: held.realm.keys_of("enroller"), held.epoch_set or None)
    except Unauthorized:
        return ""
    seat = known.seat(held.pair.key)
    return "" if seat is None else "yes" if seat.votes else "no"


def _wanted_words(parser: ArgumentParser, *, required: bool) -> None:
    parser.add_argument("--node", required=required, metavar="NAME", help="the name of the node")
    parser.add_argument(
        "--role",
        help="agent or observer, or with 'enroll --realm-dir' also operator, approver or enroller (default: agent)",
    )
    parser.add_argument(
        "--agent",
        action="append",
        default=[],
        metavar="NAME",
        help="an agent that the node may host, or an approval name that an approver may approve; repeatable. "
        "'*' allows any name, and needs 'enroll --realm-dir'",
    )
    add_heal_names(parser)
    parser.add_argument(
        "--job",
        action="append",
        default=[],
        metavar="NAME",
        help="a sharded job that the node may work on; repeatable",
    )


def _request_words(parser: ArgumentParser) -> None:
    parser.add_argument("file", type=Path, metavar="REQUEST", help="the file to write the request to")
    parser.add_argument(
        "--key",
        type=Path,
        required=True,
        metavar="FILE",
        help="the new node's key file, created by agentbus identity new",
    )
    parser.add_argument("--joiner", type=Path, required=True, metavar="FILE", help="the realm's joiner.id file")
    _wanted_words(parser, required=True)


def _request(arguments: Namespace) -> int:
    from agentbus.security._credentials import Credentials
    from agentbus.security._nkeys import KeyPair
    from agentbus.security.enroller._one_time_tokens import write_application

    pair, realm = KeyPair.load(arguments.key), Credentials.load(arguments.joiner).realm.realm
    wanted = _wanted_from_options(arguments, pair)
    write_application(arguments.file, pair, wanted, realm)
    tell(arguments, {"request": str(arguments.file), **_asked(wanted, realm)})
    return 0


def _asked(wanted: Wanted, realm: str) -> dict[str, Any]:
    from agentbus.security._nkeys import public_nkey

    return {
        "realm": realm,
        "node": wanted.node,
        "role": wanted.role,
        "agents": list(wanted.names),
        "jobs": list(wanted.jobs),
        "key": public_nkey(wanted.key),
    }


def _vouch_words(parser: ArgumentParser) -> None:
    parser.description = (
        "Vouch for the enrolment request of a new node. The command prints the request that it signs, which contains "
        "the node's key, name, role and agents."
    )
    parser.add_argument("identity", type=Path, metavar="IDENTITY", help="the identity file of the member that vouches")
    parser.add_argument("request", type=Path, metavar="REQUEST", help="the request file of the new node")
    parser.add_argument("file", type=Path, metavar="VOUCHER", help="the file to write the voucher to")
    parser.add_argument(
        "--valid",
        type=whole_seconds,
        default=86400,
        metavar="TIME",
        help="how long the voucher is valid (default: 86400 s)",
    )


def _vouch(arguments: Namespace) -> int:

    from agentbus.security._credentials import Credentials
    from agentbus.security.admission import vouch
    from agentbus.security.electorate._model import VOTERS
    from agentbus.security.enroller._one_time_tokens import read_application, write_voucher

    member, asked = Credentials.load(arguments.identity), read_application(arguments.request)
    if asked.realm != member.realm.realm:
        raise UsageError(f"the request is for realm {asked.realm!r}, but your identity is in {member.realm.realm!r}")
    if member.enrolled.role not in (*VOTERS, "operator"):
        raise UsageError(
            f"an identity with the role {member.enrolled.role!r} cannot vouch. Only agents and operators can"
        )
    if asked.wanted.key == member.pair.key:
        raise UsageError("an identity cannot vouch for itself. Ask another member")
    write_voucher(arguments.file, vouch(member.pair, asked.body, time() + arguments.valid))
    tell(arguments, {"vouched": str(arguments.file), "by": member.enrolled.node, **_asked(asked.wanted, asked.realm)})
    return 0


def _enroll_words(parser: ArgumentParser) -> None:
    parser.description = (
        "Enroll an identity in a realm. Over the network, the join key is proven without being transmitted, and the "
        "enroller limits --valid. joiner.id is not secret. If the enroller's reply is lost, run the command again. It "
        "uses the same key, which it stores in FILE.key until it succeeds."
    )
    _file(parser)
    _wanted_words(parser, required=False)
    parser.add_argument(
        "--gateway",
        action="store_true",
        help="with --realm-dir: trust the node to set the end user of a message (ctx.user)",
    )
    parser.add_argument(
        "--key", type=Path, metavar="FILE", help="the key file to use (default: $AGENTBUS_SEED, otherwise a new key)"
    )
    parser.add_argument(
        "--valid",
        type=whole_seconds,
        default=3600,
        metavar="TIME",
        help="how long the enrolment is valid (default: 3600 s)",
    )
    parser.add_argument(
        "--site",
        default="",
        metavar="NAME",
        help="the node's site. Its offline time ('agentbus site add --alone') is added to --valid",
    )
    parser.add_argument("--realm-dir", type=Path, metavar="DIR", help="enroll locally, using the realm in this folder")
    add_address(parser)
    parser.add_argument(
        "--joiner", type=Path, metavar="FILE", help="enroll over the network, using the realm's joiner.id file"
    )
    parser.add_argument(
        "--join-key",
        type=Path,
        metavar="FILE",
        help="with --joiner: the file that contains the join key, which is the realm's shared secret",
    )
    parser.add_argument(
        "--request",
        type=Path,
        metavar="FILE",
        help="with --joiner: a file from 'agentbus identity request'; use it instead of --node, --role, --agent and "
        "--job",
    )
    parser.add_argument(
        "--voucher",
        type=Path,
        action="append",
        default=[],
        metavar="FILE",
        help="with --joiner: a file that a member wrote with 'agentbus identity vouch'; repeatable. The first "
        "signer is the sponsor",
    )
    parser.add_argument(
        "--token",
        type=Path,
        metavar="FILE",
        help="with --joiner: a file from 'agentbus realm token'; use it instead of --node, --role, --agent and --job",
    )


def _enroll(arguments: Namespace) -> int:

    from agentbus.security._nkeys import KeyPair

    by_hand, over_bus = arguments.realm_dir is not None, arguments.joiner is not None
    if by_hand == over_bus:
        raise UsageError("give either --realm-dir to enroll locally, or --joiner to enroll over the network")
    if by_hand and (arguments.join_key or arguments.token or arguments.request or arguments.voucher):
        raise UsageError(
            "--join-key, --token, --request and --voucher are for --joiner. Leave them out with --realm-dir"
        )
    if over_bus and arguments.gateway:
        raise UsageError(
            "only the operator can mark a gateway. Use --gateway with --realm-dir, or with 'agentbus realm token'"
        )
    if sum(each is not None for each in (arguments.node, arguments.request, arguments.token)) != 1:
        raise UsageError("give exactly one of --node, --request and --token")
    if arguments.node is None and (arguments.role or arguments.agent or arguments.job):
        raise UsageError("--role, --agent and --job cannot be combined with --request or --token")
    if arguments.node is None and arguments.heal:
        raise UsageError(
            "--heal cannot be combined with --request or --token. Pass it to 'agentbus identity request' or "
            "'agentbus realm token' instead"
        )
    pending = arguments.file.with_name(f"{arguments.file.name}.key")
    pair = KeyPair.load(arguments.key) if arguments.key else KeyPair.from_environment()
    made_here = pair is None
    if pair is None:  # If the reply to an earlier attempt was lost, the node's name is bound to that key.
        pair = KeyPair.load(pending) if pending.exists() else KeyPair.create()
    wanted = _wanted(arguments, pair)

    def keep() -> None:
        """Save a new key before anything is issued for it."""
        if made_here and not pending.exists():
            pair.save(pending)

    if by_hand:
        realm = open_realm(arguments.realm_dir, arguments.url)
        realm.check(wanted)
        if arguments.site and arguments.site not in realm.public.sites:
            raise ConfigurationError(f"the realm has no site {arguments.site!r}. Add it with agentbus site add.")
        check_names_by_hand(realm, wanted)
        keep()
        made = realm.enroll(pair, wanted, int(time()), arguments.valid + realm.public.sites.get(arguments.site, 0))
        shared(realm, "The identity is valid, but the enrollers have not received it yet")
        if wanted.role not in realm.state.machine_roles and arguments.valid <= 86400:
            note(
                f"Enrollers that run from machine files do not renew the role {wanted.role}. For a longer validity, "
                "use --valid 365d."
            )
    else:
        made = _joined(arguments, pair, wanted, keep)
        if arguments.site and arguments.site not in made.realm.sites:
            note(f"warning: the realm has no site {arguments.site!r}, so the identity has the usual validity")
    made.save(arguments.file)
    if wanted.role == "approver" and not made.enrolled.names:
        note("warning: this identity has no approval names. Enroll it again with --agent NAME for each approval name.")
    if made_here:
        pending.unlink()
    tell(arguments, {**described(made), "file": str(arguments.file)})
    return 0


def _wanted(arguments: Namespace, pair: KeyPair) -> Wanted:
    """Return the requested enrolment from the token, the request file or the options."""
    from agentbus.security.enroller._one_time_tokens import read_application, read_token
    from agentbus.security.realm._identity_issuer import wanted_for

    if arguments.token is not None:
        return wanted_for(pair.key, read_token(arguments.token)[1])
    if arguments.request is not None:
        wanted = read_application(arguments.request).wanted
        if wanted.key != pair.key:
            raise UsageError("the request was made for another key. Give that key with --key")
        return wanted
    return _wanted_from_options(arguments, pair, gateway=arguments.gateway)


def _wanted_from_options(arguments: Namespace, pair: KeyPair, *, gateway: bool = False) -> Wanted:
    """Return the enrolment that the options request."""
    from agentbus.security.realm._identity_issuer import Wanted

    return Wanted(
        key=pair.key,
        node=arguments.node,
        role=arguments.role or "agent",
        names=agent_names(arguments),
        jobs=tuple(arguments.job),
        gateway=gateway,
    )


def _joined(arguments: Namespace, pair: KeyPair, wanted: Wanted, keep: Callable[[], None]) -> Credentials:
    """Request an identity from an enroller. `keep` is called before the request is sent."""

    from agentbus.security._credentials import Credentials, read_secret
    from agentbus.security._enrolment_renewal import NewcomerEvidence, join
    from agentbus.security._node_credential_rotation import Identity
    from agentbus.security.admission import Challenge
    from agentbus.security.enroller._one_time_tokens import read_token, read_voucher

    joiner = Credentials.load(arguments.joiner)
    key = arguments.join_key
    showing = NewcomerEvidence(
        join_key=read_secret(key, "copy enroller/join.key from the realm's folder").strip() if key else "",
        vouchers=tuple(map(read_voucher, arguments.voucher)),
        token=read_token(arguments.token)[0] if arguments.token else None,
    )

    configure_logs("error")
    keep()

    def tell_of(puzzle: Challenge) -> None:
        note(f"solving a puzzle of {puzzle.bits} bits (proof of work, about {1 << puzzle.bits} hashes)")

    async def ask() -> Credentials:
        async with CommandNode(arguments.url, identity=Identity(joiner)) as node:
            return await join(
                node,
                joiner,
                pair,
                wanted,
                showing,
                time(),
                valid_s=arguments.valid,
                on_puzzle=tell_of,
                site=arguments.site,
            )

    return run_async(ask())


def _rotate_words(parser: ArgumentParser) -> None:
    _file(parser)
    add_address(parser)


def _rotate(arguments: Namespace) -> int:

    from agentbus.security._credentials import Credentials
    from agentbus.security._enrolment_renewal import renewed
    from agentbus.security._nkeys import KeyPair
    from agentbus.security._node_credential_rotation import Identity

    held, fresh = Credentials.load(arguments.file), KeyPair.create()
    configure_logs("error")

    async def ask() -> Credentials:
        async with CommandNode(arguments.url, identity=Identity(held)) as node:
            for _ in range(2):
                with suppress(DeadlineExceeded):  # If the reply was lost, the new key is already enrolled.
                    return await renewed(node, held, time(), fresh=fresh)
            return await renewed(node, held, time(), fresh=fresh)

    made = run_async(ask())
    made.save(arguments.file)
    tell(arguments, {**described(made), "former_key": held.pair.public})
    return 0


def _revoke_words(parser: ArgumentParser) -> None:
    parser.add_argument(
        "who",
        metavar="FILE|KEY|NODE",
        help="the identity to revoke: its file, its public key (U...) or its node's name",
    )
    parser.add_argument("--realm-dir", type=Path, required=True, metavar="DIR", help="the realm's folder")
    add_address(parser)
    parser.add_argument(
        "--no-push",
        action="store_true",
        help="change only the files in the realm's folder; update the servers later with 'agentbus realm push'",
    )


def _revoke(arguments: Namespace) -> int:

    from agentbus.security._credentials import Credentials

    path = Path(arguments.who)
    realm = open_realm(arguments.realm_dir, arguments.url)
    if path.is_file():
        held = Credentials.load(path)
        if held.realm.account != realm.public.account:
            raise UsageError(
                f"{path} is an identity of another realm, {held.realm.realm!r}: {arguments.realm_dir} holds "
                f"{realm.public.realm!r}"
            )
        users = [held.pair.public]
    else:
        users = _keys_of(members_of(realm, connect=not arguments.no_push).complete, arguments.who)
    now_s = int(time())
    reachable = not arguments.no_push and take_over(realm, now_s)
    jwt = realm.revoke(users[0], now_s, *users[1:])
    updated_servers = [] if arguments.no_push else pushed(realm, jwt, now_s, there=reachable)
    waiting = (
        {"sites_waiting": sites_waiting(realm, users, now_s, pushed=bool(updated_servers))} if realm.state.sites else {}
    )
    tell(arguments, {"revoked": users[0], "former_keys": users[1:], "told": updated_servers, **waiting})
    copy_machine_files(
        realm, "A server that loses its disk knows only the revocations in its file until it has rejoined."
    )
    return 0


def _keys_of(books: RegistryFile, who: str) -> list[str]:
    """Return the given public key, or all keys of the given node. Raises `ConfigurationError`."""
    from agentbus.security._nkeys import Kind, key_of, public_nkey

    if found := books.keys_of(who):
        return [public_nkey(key, Kind.USER) for key in found]
    alike = next((each.node for each in books.members if each.node.casefold() == who.casefold()), None)
    if alike is not None:
        raise ConfigurationError(f"no node is called {who!r}: did you mean {alike!r}?")
    try:
        key_of(who, Kind.USER)
    except ConfigurationError:
        raise ConfigurationError(f"{who!r} is neither a file, nor a public key (U...), nor an enrolled node") from None
    return [who]
