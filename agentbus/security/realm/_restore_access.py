"""The connections with which backups and restores reach the servers of a realm with identities.

nats-server restores a stream only for a client of the streams' account, which normally accepts no connections. The
account is therefore opened, but in a way that admits nobody else even if the restore is killed. Its JWT revokes all
users that were issued up to the year 2106, and the restore's user claims a later issue time. The key of that user
exists only in the memory of this process.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from ...errors import Unauthorized
from ...transports.nats._transport import NatsTransport
from .._nkeys import KeyPair, Kind
from ._account_jwts import FOR_EVER_S, MOVE_S
from ._identity_issuer import Wanted, issue
from ._jwt import decode, encode, system_user_claims
from ._operator_folder import RealmFolder
from ._server_push_and_drift import (
    OPERATOR_NODE,
    _link,  # pyright: ignore[reportPrivateUsage]
    ask,
    push,
    system_connection,
    take_over,
)

TIMEOUT_S = 10.0
CONNECTIONS = 2
"""The server may not have noticed yet that the connection of an interrupted restore is dead."""


@asynccontextmanager
async def operator_connection(realm: RealmFolder, url: str = "") -> AsyncGenerator[NatsTransport]:
    """Connect with the role `operator`. Unlike the user of `connect_as`, this user outlasts a large backup."""
    pair = KeyPair.create()
    wanted = Wanted(key=pair.key, node=OPERATOR_NODE, role="operator")
    user = issue(wanted, realm.signing("operator"), realm.public, int(time.time()), MOVE_S).jwt
    async with _link(realm, pair, user, TIMEOUT_S, f"{realm.public.realm}.in.{OPERATOR_NODE}.own", url) as transport:
        yield transport


@asynccontextmanager
async def streams_connection(realm: RealmFolder) -> AsyncGenerator[NatsTransport]:
    """Connect to the streams' account. Afterwards, send the folder's accounts, with their revocations, to the servers.

    Raises `NotConnected`, `Unauthorized`, `ConfigurationError`.
    """
    now_s, account, pair = int(time.time()), realm.offline("streams", Kind.ACCOUNT), KeyPair.create()
    await take_over(realm, now_s, timeout_s=TIMEOUT_S)
    user = encode(system_user_claims(pair.public, "restore", now_s + MOVE_S), account, FOR_EVER_S + 1)
    claims = decode(realm.streams_jwt(now_s, connections=CONNECTIONS))
    claims["nats"]["revocations"]["*"] = FOR_EVER_S
    opened = encode({**claims, "jti": ""}, realm.offline("operator", Kind.OPERATOR), claims["iat"])
    subject = (
        "$SYS.REQ.CLAIMS.UPDATE" if realm.state.servers > 1 else f"$SYS.REQ.ACCOUNT.{account.public}.CLAIMS.UPDATE"
    )
    try:
        async with system_connection(realm, now_s, TIMEOUT_S) as system:
            for answer in await ask(system, subject, opened.encode(), realm.state.servers, TIMEOUT_S):
                if error := answer.get("error"):
                    raise Unauthorized(f"a server rejected the streams' account: {error.get('description')}")
        async with _link(realm, pair, user, TIMEOUT_S) as transport:
            yield transport
    finally:
        await asyncio.sleep(min(1.0, now_s + 1 - time.time()))  # Of two JWTs, the servers keep the newer one.
        now_s = int(time.time())
        await push(realm, realm.sign_anew(now_s), now_s, timeout_s=TIMEOUT_S, streams=True)
