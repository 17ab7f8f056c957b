"""Ask the servers which keys have connected, because a restored register lacks the nodes that joined later.

Each server reports its open connections and its last 10,000 closed connections, with the JWT that each has presented.
The result therefore does not depend on the nodes' cooperation. The servers of sites are not asked.

Reference: NATS documentation, "Monitoring" (``CONNZ``).
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Any

from ...errors import ConfigurationError, Unauthorized
from ...transports.nats._transport import NatsTransport
from .._credentials import RealmFile
from .._enrolment_model import GATEWAY_MARK
from .._nkeys import Kind, key_of
from ..electorate._model import Member
from ..realm._identity_issuer import OPERATOR_NODE, STORE_CHECK_NODE
from ..realm._jwt import decode
from ..realm._operator_folder import RealmFolder
from ..realm._registry_file import RegistryFile
from ..realm._server_push_and_drift import ask, connect_as
from ._enrolment_decisions import machine_node

PAGE = 256
ANSWER_S = 3.0
_OPEN_AND_CLOSED = 2


async def connected_keys(realm: RealmFolder, now_s: int, *, timeout_s: float = 5.0) -> list[Member]:
    """Return the newest enrolment of each key that has connected. Raises `NotConnected` or `Unauthorized`.

    Joiners, the operator's commands and the machines' own nodes are left out, because they are never registered.
    """
    query = {"auth": True, "state": _OPEN_AND_CLOSED, "limit": PAGE}
    async with connect_as(realm, "operator", now_s, timeout_s) as transport:
        jwts = await _presented_jwts(transport, "$SYS.REQ.ACCOUNT.PING.CONNZ", query, realm.state.servers)
    own = {("joiner", "joiner"), (OPERATOR_NODE, "joiner"), (OPERATOR_NODE, "operator")}
    own |= {(machine_node(number + 1), "enroller") for number in range(len(realm.public.urls))}
    members = sorted(_members(jwts, realm.public), key=lambda each: each.issued_s)
    own |= {(each.node, "enroller") for each in members if each.node.startswith(STORE_CHECK_NODE)}
    return [*{each.key: each for each in members if (each.node, each.role) not in own}.values()]


def with_connected(register: RegistryFile, connected: Iterable[Member]) -> RegistryFile:
    """Update the register's members from their connections, and add unregistered keys as former members."""
    seen = {each.key: each for each in connected}

    def updated(member: Member) -> Member:
        if (found := seen.pop(member.key, None)) is None:
            return member
        if member.names is None or found.issued_s > member.issued_s:
            member = replace(member, role=found.role, names=found.names, gateway=found.gateway)
        if not member.issuer or found.issued_s > member.issued_s:
            member = replace(member, issuer=found.issuer)
        return replace(member, other_until_s=max(member.other_until_s, found.until_s))

    members, former = tuple(map(updated, register.members)), tuple(map(updated, register.former))
    return replace(register, members=members, former=(*former, *seen.values()))


async def _presented_jwts(transport: NatsTransport, subject: str, query: dict[str, Any], servers: int) -> set[str]:
    jwts = set[str]()
    answers = await ask(transport, subject, json.dumps(query).encode(), servers, ANSWER_S)
    while answers:
        answer = answers.pop()
        page: list[dict[str, Any]] = answer.get("data", {}).get("connections") or []
        jwts |= {each["jwt"] for each in page if "jwt" in each}
        if len(page) == PAGE:
            rest = {
                "server_name": answer["server"]["name"],
                "exact_match": True,
                "offset": answer["data"]["offset"] + PAGE,
            }
            answers += await ask(transport, subject, json.dumps(query | rest).encode(), 1, ANSWER_S)
    return jwts


def _members(jwts: Iterable[str], realm: RealmFile) -> Iterator[Member]:
    """Convert the JWTs that a current issuer has signed. A refused connection may have presented anything."""
    roles = {key: role for role, keys in realm.roles.items() for key in keys}
    for jwt in jwts:
        with suppress(Unauthorized, ConfigurationError, KeyError):
            claims = decode(jwt)
            role, tags = roles[claims["iss"]], claims["nats"].get("tags", ())
            yield Member(
                key=key_of(claims["sub"], Kind.USER),
                node=claims["name"],
                role=role,
                issued_s=claims["iat"],
                until_s=claims["exp"],
                names=tuple(tag.removeprefix("agent:") for tag in tags if tag.startswith("agent:")),
                gateway=f"job:{GATEWAY_MARK}" in tags,
                issuer=key_of(claims["iss"], Kind.ACCOUNT),
            )
