"""`Node.not_ready` distinguishes a broker that refuses the node from one that is unreachable."""

import pytest

from agentbus import Node
from harness.nats_server import NatsServer
from harness.waiting import until


@pytest.mark.slow
@pytest.mark.parametrize(
    ("login", "setting"), [("me:old@", "user: me, password: old"), ("old@", "token: old"), ("", "")]
)
async def test_changed_credentials_are_not_blamed_on_the_network(tmp_path, login, setting):
    server = NatsServer(tmp_path, extra=f"authorization {{ {setting} }}").start()
    try:
        async with Node(f"nats://{login}{server.where}") as node:
            server.kill()
            changed = setting.replace("old", "new") or "token: new"
            server = NatsServer(tmp_path, extra=f"authorization {{ {changed} }}", port=server.port).start()
            await until(lambda: node.not_ready == "the broker refuses the node's credentials")
            server.kill()
            await until(lambda: node.not_ready == "the broker is not reachable")
    finally:
        server.stop()
