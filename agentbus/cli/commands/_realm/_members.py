"""Find and describe the keys that can still get into a realm."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from time import time
from typing import TYPE_CHECKING, Any

from agentbus._concurrency._interrupts import run_async
from agentbus._concurrency._tasks import OwnedTasks
from agentbus.errors import ConnectionFailed, Unauthorized
from agentbus.observability._log_setup import configure as configure_logs

from ..._output import note, table
from ._server_sync import CONNECT_S

if TYPE_CHECKING:
    from agentbus.security.electorate._model import Member
    from agentbus.security.realm._identity_issuer import Wanted
    from agentbus.security.realm._operator_folder import RealmFolder
    from agentbus.security.realm._registry_file import RegistryFile

UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class KnownMembers:
    """A realm's members.

    Attributes:
        register: The register. Absent nodes, which have no seat, are among its former members.
        complete: The register, with the absent nodes as members, and with what the servers know about connections.
        admitted: The keys that can still connect or renew.
        gap: Why some nodes may be missing, or an empty string.
    """

    register: RegistryFile
    complete: RegistryFile
    admitted: list[Member]
    gap: str


async def known_members(realm: RealmFolder, *, connect: bool = True) -> KnownMembers:
    """Read the register and the servers' connections. Without a server, return what the folder knows."""
    from agentbus.security._nkeys import public_nkey
    from agentbus.security.enroller._connected_keys import connected_keys, with_connected
    from agentbus.security.realm._operator_records import cached_replica, read_replica, register_of
    from agentbus.security.realm._register_records import assembled

    now_s, gap, replica = int(time()), "", None
    connected: list[Member] = []
    if connect:
        async with OwnedTasks() as tasks:
            listing = tasks.spawn(connected_keys(realm, now_s, timeout_s=CONNECT_S), "connections", expected=Exception)
            try:
                replica = await read_replica(realm, now_s, timeout_s=CONNECT_S)
            except ConnectionFailed as error:
                gap = f"the register on the servers cannot be read, so some nodes may be missing: {error}"
            try:
                connected = [] if gap else await listing
            except ConnectionFailed, Unauthorized:
                gap = (
                    "the servers did not list their connections, so unregistered nodes are not shown. Check that the "
                    "servers are running."
                )
    replica = replica or cached_replica(realm)
    register, complete = register_of(replica), assembled(replica.nodes().values())
    complete = with_connected(complete, connected)
    admitted = [each for each in complete.usable(time()) if public_nkey(each.key) not in realm.state.revoked]
    return KnownMembers(register, complete, sorted(admitted, key=lambda each: each.node), gap)


def members_of(realm: RealmFolder, *, connect: bool = True) -> KnownMembers:
    """Return the realm's members, and warn if some may be missing."""
    configure_logs("error")
    known = run_async(known_members(realm, connect=connect))
    if known.gap:
        note(f"warning: {known.gap}")
    return known


def check_names_by_hand(realm: RealmFolder, wanted: Wanted) -> None:
    """Raise `Refused` if the operator's enrolment would cause a new conflict between a node's and an agent's name."""
    from agentbus.security.realm._name_conflicts import check_names, names_of

    configure_logs("error")
    holders = run_async(known_members(realm)).admitted
    check_names(wanted, holders, names_of(next((each for each in holders if each.node == wanted.node), None)))


def describe_keys(known: KnownMembers) -> list[dict[str, Any]]:
    """Describe each key that can still connect or renew. The agents are None if they are not on record."""
    from agentbus.security._nkeys import public_nkey
    from agentbus.security.realm._join_token import token_id

    now_s, current = time(), {each.key for each in known.complete.members}
    registered = {each.key for each in (*known.register.members, *known.register.former)}

    def state(member: Member) -> str:
        if member.key in current:
            return "valid" if member.last_expiry_s > now_s else "expired"
        return "replaced" if member.key in registered else "unregistered"

    def token(member: Member) -> str:
        if member.token is None:
            return "none" if member.by_hand_s else UNKNOWN
        return token_id(member.token) if member.token else "none"

    return [
        {
            "node": member.node,
            "role": member.role,
            "gateway": member.gateway,
            "state": state(member),
            "until": iso_time(member.last_expiry_s),
            "token": token(member),
            "agents": None if member.names is None else list(member.names),
            "key": public_nkey(member.key),
        }
        for member in known.admitted
    ]


def print_rows(rows: list[dict[str, Any]]) -> None:
    """Print objects that have the same fields as a table."""

    def cell(value: str | bool | list[str] | None) -> str:
        if isinstance(value, bool):
            return "yes" if value else ""
        return UNKNOWN if value is None else value if isinstance(value, str) else ",".join(value)

    if rows:
        table([name.upper() for name in rows[0]], [[*map(cell, row.values())] for row in rows])


def iso_time(time_s: float) -> str:
    return datetime.fromtimestamp(int(time_s), UTC).isoformat()
