"""A chat program has one API key, and names its users in a header or in the field ``user``.

These tests check a guarantee of SECURITY.md: a client cannot name an OAuth user or another client's user.
"""

import asyncio
import time
from contextlib import AsyncExitStack

import httpx
import pytest

from agentbus import Node
from agentbus.errors import ConfigurationError
from agentbus.gateways import Gateway
from agentbus.gateways._clients_file import add_client, parse_clients
from agentbus.security import Identity, KeyPair
from agentbus.security.realm import Wanted
from agentbus.users import User
from harness.realm_servers import World

from .desk import ROUTES, Desk, Door, office
from .shop import bearer
from .test_users import Porter

HEADER = '[clients.webui.users]\nheader = "X-User"\n'


def webui(folder, settings):
    """Return the clients file, and a function that returns the headers of a user."""
    path = folder / "clients.toml"
    key = add_client(path, "webui", [])
    path.write_text(path.read_text() + settings)
    return path, lambda user: bearer(key) | ({} if user is None else {"X-User": user.encode()})


async def test_header_names_the_user_in_every_protocol(tmp_path):
    (path, user), porter = webui(tmp_path, HEADER), Porter()
    async with office(agents=["porter"], clients=path) as (site, door), Node(site.url, agents=[porter]):
        for route in ROUTES:
            await door.post(route, route, user("Zoë.*/>"), agent="porter")
            for name in (None, "", "x" * 256):
                refused = await door.post(route, route, user(name), agent="porter")
                assert (refused.status_code, "X-User" in refused.text) == (400, True)
        for name in ("{{USER_ID}}", "id-${USER}", "a\tb"):
            assert "placeholder" in (await door.post("chat", "hello", user(name), agent="porter")).text
        twice = [*user("anna").items(), ("X-User", "bert")]
        assert (await door.http.post("/agents/porter/chat", json={}, headers=twice)).status_code == 400
        assert (await door.http.get("/v1/models", headers=user(None))).status_code == 200
    assert porter.users == [User("client:webui", "Zoë.*/>")] * len(ROUTES)


async def test_name_in_a_header_must_be_utf8(tmp_path):
    (path, user), porter = webui(tmp_path, HEADER), Porter()
    async with office(agents=["porter"], clients=path) as (site, door), Node(site.url, agents=[porter]):
        for route in ROUTES:
            refused = await door.post(route, "hello", user(None) | {"X-User": "Zoë".encode("latin-1")}, agent="porter")
            assert (refused.status_code, "X-User is not UTF-8" in refused.text) == (400, True)
    assert porter.users == []


async def test_name_in_a_query_must_be_utf8(tmp_path):
    path, user = webui(tmp_path, 'users.field = "user"')
    async with office(clients=path) as (_, door):
        body = {"model": "clerk", "user": "Zoë B", "input": "hello"}
        url = f"/v1/responses/{(await door.http.post('/v1/responses', json=body, headers=user(None))).json()['id']}"
        refused = await door.http.delete(f"{url}?user=Zo%EB+B", headers=user(None))
        assert (refused.status_code, "is not UTF-8" in refused.text) == (400, True)
        assert (await door.http.delete(f"{url}?user=Zo%C3%AB+B", headers=user(None))).status_code == 200


@pytest.mark.parametrize(
    ("settings", "expected", "status"),
    [
        (HEADER, User("client:webui", "anna"), 200),
        ('users.field = "user"', User("client:webui", "bert"), 400),
        ("", User(), 200),
    ],
)
async def test_only_the_declared_source_is_trusted(tmp_path, settings, expected, status):
    (path, user), porter = webui(tmp_path, settings), Porter()
    body = {"model": "porter", "user": "bert", "input": "hello", "messages": [{"role": "user", "content": "hello"}]}
    async with office(agents=["porter"], clients=path) as (site, door), Node(site.url, agents=[porter]):
        for api in ("/v1/chat/completions", "/v1/responses"):
            await door.http.post(api, json=body, headers=user("anna"))
        assert porter.users == [expected] * 2
        for route in ("chat", "responses", "http"):
            assert (await door.post(route, "hello", user("anna"), agent="porter")).status_code == status


@pytest.mark.slow
async def test_twenty_users_share_no_session_task_or_budget(tmp_path):
    path, user = webui(tmp_path, HEADER + "budget = { calls = 3 }")

    async def chat(door, name):
        headers = user(name) | {"A2A-Version": "1.0"}
        task = (await door.post("a2a", f"secret of {name}.", headers, agent="desk", session="same")).json()["task"]
        shown = (await door.post("http stream", "show", headers, agent="desk", session="same")).text
        assert (shown.count("secret of"), f"secret of {name}." in shown) == (1, True)
        listed = (await door.http.get("/a2a/desk/tasks", headers=headers)).json()["tasks"]
        assert [each["id"] for each in listed] == [task["id"]]
        assert [(await door.post("chat", "hi", headers, agent="desk")).status_code for _ in range(3)] == [200, 402, 402]

    async with office(clients=path) as (site, first):
        doors = first, await site.open_door(clients=path)
        await asyncio.gather(*(chat(doors[number % 2], f"user{number}") for number in range(20)))


async def statuses(door, user):
    """Each user may ask twice, and the client five times. Refused requests must not count."""
    return [
        (await door.post("responses", f"{n} {'x' * 20_000}", user(name), agent="desk")).status_code
        for n, name in enumerate("aaaabbcd")
    ]


@pytest.mark.parametrize(
    ("total", "each", "refused"),
    [
        ("budget.calls = 5", "budget.calls = 2", 402),
        ("rate = { per_s = 0.001, burst = 5 }", "rate = { per_s = 0.001, burst = 2 }", 429),
        ("quota_mib = 0.11", "quota_mib = 0.05", 507),
    ],
)
async def test_limits_of_users_apply_within_the_limits_of_the_client(tmp_path, total, each, refused):
    path, user = webui(tmp_path, f"{total}\n{HEADER}{each}")
    async with office(clients=path) as (_, door):
        assert await statuses(door, user) == [200, 200, refused, refused, 200, 200, 200, refused]


@pytest.mark.slow
async def test_budgets_of_users_with_identities(tmp_path):
    path, user = webui(tmp_path, f"budget.calls = 5\n{HEADER}budget.calls = 2")
    world, pair, gateway = World(tmp_path), KeyPair.create(), Gateway(["desk"], port=0, clients=path)
    wanted = Wanted(key=pair.key, node="door", role="agent", names=("gateway", "webui"), gateway=True)
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        world.start()
        stack.callback(world.stop)
        await enter(world.enroller())
        await enter(Node(identity=world.identity("office"), agents=[Desk()]))
        identity = Identity(world.realm.enroll(pair, wanted, int(time.time()), 600))
        node = await enter(Node(identity=identity, agents=[gateway]))
        door = Door(node, gateway, await enter(httpx.AsyncClient(base_url=gateway.url, timeout=120)))
        assert await statuses(door, user) == [200, 200, 402, 402, 200, 200, 200, 402]


@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        ("users.quota_mib = 1", "needs either header"),
        (HEADER + 'field = "user"', "needs either header"),
        ('users.header = "X User"', "users.header"),
        (HEADER + 'budget = { calls = 1, per = "turn" }', "users.budget.per"),
        ('approver_key = "a.key"\n' + HEADER, "cannot have an approver_key"),
    ],
)
def test_wrong_user_settings_are_refused(tmp_path, settings, problem):
    path, _ = webui(tmp_path, settings)
    with pytest.raises(ConfigurationError, match=problem):
        parse_clients(path.read_text(), path)
