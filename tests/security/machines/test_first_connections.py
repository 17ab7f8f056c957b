"""nats-server may refuse a valid client that connects while another connection is loading their account."""

import pytest

from agentbus.security.realm._server_push_and_drift import ask, system_connection
from harness.machine_fleet import Fleet, now


@pytest.mark.slow
async def test_server_loads_the_account_before_its_first_connection(tmp_path):
    async with Fleet(tmp_path) as fleet:
        for _ in range(2):
            await fleet.start(enroller=False)
            async with system_connection(fleet.realm, now(), 30.0) as transport:
                (answer,) = await ask(transport, "$SYS.REQ.SERVER.PING.ACCOUNTZ", b"{}", 1, 30.0)
            assert fleet.realm.public.account in answer["data"]["accounts"]
            await fleet.stop(1)
