"""The user of an access token reaches handlers, approvers, the audit log and ``agentbus why``."""

import asyncio
import time
from contextlib import AsyncExitStack

import httpx
import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, AgentBusError, Node, on_start, rpc
from agentbus.conversations import Ask, Part
from agentbus.gateways import Gateway
from agentbus.gateways._clients import ClientRegistry
from agentbus.gateways._clients_file import add_client, hash_of, parse_clients
from agentbus.ledger import Ed25519, Folder, Ledger
from agentbus.security import Identity, KeyPair
from agentbus.security.approvals import Approvals
from agentbus.security.realm import Wanted
from agentbus.users import User
from harness.realm_servers import World
from tests.cli.commands import agentbus

from .desk import ROUTES, Clerk
from .shop import bearer
from .test_oauth import running_issuer, with_issuer


class Porter(Agent):
    reads_history = False

    def __init__(self):
        self.users = []

    @rpc(Ask, Part)
    async def chat(self, ask, ctx):
        self.users.append(ctx.user)
        yield Part(text="Hello.")

    @rpc(StringValue, StringValue)
    async def repeat(self, asked, ctx):
        self.users.append(ctx.user)
        return asked


async def test_every_protocol_sets_the_user_and_an_api_key_sets_none(tmp_path):
    path, porter = tmp_path / "clients.toml", Porter()
    async with with_issuer(path) as (issuer, site, _), Node(site.url, agents=[porter]):
        key = add_client(path, "batch", [])
        door = await site.open_door(["porter"], clients=path)
        for route in ROUTES:
            await door.post(route, "hello", bearer(issuer.token(route)), agent="porter")
        await door.http.post("/agents/porter/chat", json={"user": {"subject": "anna"}}, headers=bearer(key))
    assert porter.users == [*(User(issuer.url, route) for route in ROUTES), User()]


class Payroll(Agent):
    @rpc(Ask, Part, approval="pay", when=lambda ask: ask.text == "pay")
    async def chat(self, ask, ctx):
        await ctx.request(StringValue(), StringValue, to="clerk")
        return Part(text=ctx.message_id)


class Front(Agent):
    @on_start
    async def keep_context(self, ctx):
        self.ctx = ctx


def door_identity(world, *, is_marked):
    pair = KeyPair.create()
    wanted = Wanted(key=pair.key, node="door", role="agent", names=("gateway", "staff", "boss"), gateway=is_marked)
    return Identity(world.realm.enroll(pair, wanted, int(time.time()), 600))


@pytest.mark.slow
async def test_gateway_without_the_mark_admits_no_client_with_users(tmp_path):
    world, path = World(tmp_path), tmp_path / "clients.toml"
    async with AsyncExitStack() as stack:
        world.start()
        stack.callback(world.stop)
        await stack.enter_async_context(world.enroller())
        await stack.enter_async_context(running_issuer(path))
        identity = door_identity(world, is_marked=False)
        with_key = f'[clients.staff]\nkey_sha256 = "{hash_of("secret")}"\n'
        for text in (path.read_text(), with_key + 'users = { header = "X-User" }\n'):
            path.write_text(text)
            with pytest.raises(AgentBusError, match="not enrolled as a gateway"):
                async with Node(identity=identity, agents=[Gateway(["payroll"], port=0, clients=path)]):
                    pass

        path.write_text(with_key)
        front = Front()
        await stack.enter_async_context(Node(identity=identity, agents={"gateway": front}))
        clients = ClientRegistry(front.ctx, ["payroll"], path)
        await clients.load()
        assert clients.find("secret") is not None
        (problem,) = await clients._apply(parse_clients(text, path))
        assert "--gateway" in str(problem)
        assert clients.find("secret") is None


@pytest.mark.extended
async def test_commands_show_the_user(tmp_path):
    world, path, boss = World(tmp_path), tmp_path / "clients.toml", KeyPair.create()
    boss.save(tmp_path / "boss.key")
    world.credentials("admin", "operator", ()).save(tmp_path / "admin.id")
    admin, log = ("--identity", str(tmp_path / "admin.id")), str(tmp_path / "log")
    ledger = Ledger(Folder(log), Ed25519("example.org/log"), witnesses={})
    agents = [Payroll(), Clerk(), Approvals([boss.public]), ledger]
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        world.start()
        stack.callback(world.stop)
        await enter(world.enroller())
        await enter(Node(identity=world.identity("office"), agents=agents, middleware=[ledger.records()]))
        issuer = await enter(running_issuer(path))
        http = await enter(httpx.AsyncClient(headers=bearer(issuer.token()), timeout=120))
        gateway = Gateway(["payroll"], port=0, clients=path)
        await enter(Node(identity=door_identity(world, is_marked=True), agents=[gateway]))
        url = f"{gateway.url}/agents/payroll/chat"
        anna, shown = {"issuer": issuer.url, "subject": "anna", "verified": True}, f'user "anna" at "{issuer.url}"'

        paying = asyncio.create_task(http.post(url, json={"text": "pay"}))
        while not (calls := (await agentbus("approve", "ls", "--json", *admin)).objects):
            assert not paying.done()
        assert calls[0]["user"] == anna
        approved = await agentbus("approve", "yes", calls[0]["id"], "--key", str(tmp_path / "boss.key"), *admin)
        assert f"staff ({shown})" in approved.out
        first = (await paying).json()["text"]

        decisions, text, data = await asyncio.gather(
            agentbus("why", first, "--timeout", "30", *admin),
            agentbus("why", first, "--timeout", "30", "--tree", *admin),
            agentbus("why", first, "--timeout", "30", "--tree", "--json", *admin),
        )
    assert f"staff ({shown}) asks payroll" in text.out
    assert f"approval pay, for {shown}" in decisions.out
    assert [(each["sender"], each["user"]) for each in data.objects if "sender" in each] == [
        ("staff", anna),
        ("payroll", anna),
    ]
    records = (await agentbus("audit", "show", log, "--json")).objects
    chain = [each for each in records if first in (each["message_id"], each["first"])]
    assert {each["kind"] for each in chain} == {"received", "sent", "done"}
    assert [each["user"] for each in chain] == [anna] * len(chain)
    assert [each["message"]["user"] for each in records if each["type"].endswith("ApprovalDecided")] == [anna]
    assert f"payroll ({shown})" in (await agentbus("audit", "show", log)).out
