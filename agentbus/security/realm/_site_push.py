"""Find out which sites have received a change of the realm's account.

A site's server fetches the accounts from the hub through NATS's full resolver, so nothing has to be sent to it here.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Collection
from contextlib import suppress

from ...errors import NotConnected, Unauthorized
from ._jwt import decode, revocations
from ._operator_folder import RealmFolder
from ._server_push_and_drift import ask, system_connection
from ._site_permissions import ACCOUNT_QUERY, site_inbox

WAIT_S = 4.0
"""Seconds to wait for a site. Its resolver asks the hub every 2 s."""
_ASK_S = 1.0
_PAUSE_S = 0.2


async def sites_without(realm: RealmFolder, revoked: Collection[str], now_s: int) -> list[str]:
    """Return the sites whose server has not confirmed that these users are revoked."""

    async def confirms(site: str) -> bool:
        query = json.dumps({"account": realm.public.account, "domain": site}).encode()
        with suppress(NotConnected, TimeoutError):
            async with system_connection(realm, now_s, WAIT_S, site_inbox(site)) as transport, asyncio.timeout(WAIT_S):
                while True:
                    with suppress(NotConnected, Unauthorized, KeyError):
                        answer, *_ = await ask(transport, ACCOUNT_QUERY, query, 1, _ASK_S)
                        if {*revoked} <= revocations(decode(answer["data"]["account_detail"]["jwt"])).keys():
                            return True
                    await asyncio.sleep(_PAUSE_S)
        return False

    sites = sorted(realm.state.sites)
    confirmed = await asyncio.gather(*map(confirms, sites))
    return [site for site, has_it in zip(sites, confirmed, strict=True) if not has_it]
