"""The gateway's bucket: quotas, the names of MCP tools, and entries from before the bucket existed."""

import asyncio
from base64 import b64encode

import httpx
import pytest
from mcp.shared.exceptions import MCPError

from agentbus import Agent, rpc
from agentbus.conversations import Ask, Part, tool
from agentbus.conversations.sessions._open_and_list import delete_session
from agentbus.errors import StorageFailed
from agentbus.gateways import Gateway, _catalog, _quota
from agentbus.gateways._clients_file import add_client
from agentbus.gateways._store import GatewayStore
from agentbus.security.realm import _permissions
from agentbus.storage import Bucket
from harness.realm_servers import World
from tests.cli.commands import agentbus

from .desk import PNG, Clerk, Door, office
from .shop import bearer, mcp_client


@pytest.fixture
def path(tmp_path):
    return tmp_path / "clients.toml"


async def keys(node, bucket, pattern):
    return await (await Bucket.open(node.transport, bucket, realm=node.subjects.realm)).keys(pattern)


async def test_tasks_of_one_client_fill_only_its_quota_in_two_processes(path):
    web, batch = (bearer(add_client(path, name, [])) for name in ("web", "batch"))
    path.write_text(f"{path.read_text()}quota_mib = 1\n")
    async with office(clients=path) as (site, first):
        statuses = [(await first.post("a2a", "x" * 100_000, batch)).status_code for _ in range(11)]
        assert (statuses[:9], statuses[10]) == ([200] * 9, 507)
        refused = await (await site.open_door(clients=path)).post("a2a", "x" * 100_000, batch)
        assert (refused.status_code, "raise quota_mib" in refused.text) == (507, True)
        assert (await first.post("a2a", "x" * 100_000, web)).status_code == 200
        assert (await first.post("chat", "x" * 100_000, batch)).status_code == 200  # It stores nothing.
        assert await keys(site.node, "checkpoints", "gateway.>") == ()


async def test_quota_counts_each_stored_session_once_and_frees_deleted_ones(monkeypatch):
    monkeypatch.setattr(_quota, "RECOUNT_S", 0)

    async def ask(session, agent="desk"):
        return (await door.post("http stream", "x" * 20_000, agent=agent, session=session)).status_code

    async with office(quota_mib=0.09) as (site, door):
        assert {await ask("same") for _ in range(10)} | {await ask(str(each), "clerk") for each in range(10)} == {200}
        assert [await ask(session) for session in "abcd"] == [200, 200, 200, 507]
        assert await delete_session(site.node.transport, site.node.subjects.realm, "desk", "gateway/a")
        assert await ask("d") == 200


async def test_quota_counts_each_different_image():
    async with office(quota_mib=1) as (_, door):
        for end, status in ((b"1", 200), (b"1", 200), (b"2", 200), (b"3", 507)):
            image = {"mediaType": "image/png", "data": b64encode(PNG * 4000 + end).decode()}
            body = {"text": "look", "session": "s", "attachments": [image]}
            assert (await door.http.post("/agents/desk/chat", json=body)).status_code == status


async def test_quota_counts_the_image_of_a_regenerated_question_once():
    image = {"type": "image_url", "image_url": f"data:image/png;base64,{b64encode(PNG * 3000).decode()}"}
    body = {"model": "desk", "messages": [{"role": "user", "content": [image]}]}
    async with office(quota_mib=1) as (_, door):
        for _ in range(5):
            assert (await door.http.post("/v1/chat/completions", json=body, headers={"X-Chat-Id": "1"})).is_success


class Store(Agent):
    def __init__(self, name):
        self.place = name

    @tool
    async def clear(self) -> str:
        """Clears the store."""
        return self.place


async def names_of(mcp):
    return {each.name for each in (await mcp.list_tools()).tools}


async def test_tool_name_keeps_its_first_agent_after_a_restart():
    served = ["sandbox", "warehouse"]
    async with office(agents=served) as (site, first):
        await site.node.add(Store("sandbox"), name="sandbox")
        async with mcp_client(first.url) as mcp:
            assert await names_of(mcp) == {"clear"}
        await first.node.stop()
        await site.node.remove("sandbox")
        await site.node.add(Store("warehouse"), name="warehouse")
        async with mcp_client((await site.open_door(served)).url) as mcp:
            with pytest.raises(MCPError, match="belongs to the agent 'sandbox'"):
                await mcp.call_tool("clear")
            await site.node.add(Store("sandbox"), name="sandbox")
            assert [(await mcp.call_tool(name)).content[0].text for name in ("clear", "warehouse_clear")] == served


async def test_two_processes_never_give_one_name_to_two_agents():
    async with office(agents=["a"]) as (site, first):
        second = await site.open_door(["b"])
        for name in "ab":
            await site.node.add(Store(name), name=name)
        async with mcp_client(first.url) as one, mcp_client(second.url) as two:
            assert await asyncio.gather(names_of(one), names_of(two)) in (
                [{"clear"}, {"b_clear"}],
                [{"a_clear"}, {"clear"}],
            )


async def test_tools_work_under_unique_names_without_storage(monkeypatch):
    async def unavailable(self):
        raise StorageFailed("no JetStream")

    monkeypatch.setattr(GatewayStore, "own", unavailable)
    async with office(agents=["a"]) as (site, door), mcp_client(door.url) as mcp:
        await site.node.add(Store("a"), name="a")
        (name,) = await names_of(mcp)
        assert (name[:8], (await mcp.call_tool(name)).content[0].text) == ("a_clear_", "a")


@pytest.mark.slow
async def test_realm_with_identities_works_before_and_after_the_push(tmp_path, monkeypatch):
    with monkeypatch.context() as older:
        older.setattr(_permissions, "GATEWAY_BUCKET", "checkpoints")
        world = World(tmp_path)
    world.start()

    async def visit(name):
        gateway = Gateway(["clerk"], port=0)
        async with (
            world.enroller(),
            world.node(f"office-{name}", {"clerk": Clerk()}),
            world.node(name, {"gateway": gateway}, names=("gateway",)) as node,
            httpx.AsyncClient(base_url=gateway.url, headers={"A2A-Version": "1.0"}, timeout=60) as http,
        ):
            door = Door(node, gateway, http)
            once = (await door.post("a2a", "once", {"Idempotency-Key": "1"})).json()["task"]
            assert (await http.get(f"/a2a/clerk/tasks/{once['id']}")).json()["artifacts"] == once["artifacts"]
            await door.post("a2a", name)
            total = (await http.get("/a2a/clerk/tasks")).json()["totalSize"]
            return once["id"], total, len(await keys(node, "checkpoints", "gateway.tasks.ended.>"))

    try:
        once, *before = await visit("before")
        assert (await agentbus("realm", "push", str(world.realm.folder))).status == 0
        assert (before, await visit("after")) == ([2, 2], (once, 3, 2))
    finally:
        world.stop()


class Notary(Agent):
    reads_history = False

    @rpc(Ask, Part, durable=True)
    async def chat(self, ask, ctx):
        yield Part(text="Noted.")


@pytest.mark.parametrize("route", ["chat", "http stream", "mcp"])
async def test_quota_counts_durable_requests_that_have_started(route, path, monkeypatch):
    monkeypatch.setattr(_catalog, "FRESH_S", 600)
    key = bearer(add_client(path, "batch", []))

    async def ask(size=400_000):
        return (await door.post(route, "x" * size, key, agent="notary")).text

    async with office(agents=["notary"], clients=path, quota_mib=1) as (site, door):
        await site.node.add(Notary())
        assert "Noted." in await ask()
        await site.node.remove("notary")
        assert "NoResponders" in await ask()
        await site.node.add(Notary())
        assert "Noted." in await ask()
        refused = await ask()
        assert ("raise quota_mib" in refused, "not_started" in refused) == (True, True)
