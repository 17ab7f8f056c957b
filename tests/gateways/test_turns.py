"""Plain HTTP starts, signals and reads durable turns, and a caller reaches only its own turns."""

import asyncio
import time
from contextlib import AsyncExitStack, asynccontextmanager

import httpx
import pytest
from jsonschema import Draft202012Validator

from agentbus import Node, rpc
from agentbus.conversations import Ask, Part
from agentbus.gateways import Gateway
from agentbus.gateways._clients_file import add_client
from agentbus.security import Identity, KeyPair
from agentbus.security.realm import Wanted
from harness.realm_servers import World
from harness.waiting import poll_until
from tests.storage.turns.documents import Classifier, Document, Documents

from .desk import office
from .shop import bearer
from .test_users_of_one_key import HEADER, webui

TURNS = "/agents/documents/process/turns"
READS = ("", "/result?wait_s=0", "/timeline")


class ChattyDocuments(Documents):
    @rpc(Ask, Part, durable=True)
    async def chat(self, ask, ctx):
        yield Part(text=ask.text)


@asynccontextmanager
async def served(documents=None, **options):
    """Yield the gateway's client, the node of the agent, and another node."""
    async with (
        office(agents=["documents"], **options) as (site, door),
        Node(
            site.url, agents={"documents": documents or Documents(), "classifier": Classifier()}, drain_s=0.01
        ) as host,
    ):
        yield door, host, site.node


async def statuses(http, turn, headers):
    """Return the status of each route that needs an existing turn."""
    found = [(await http.get(f"{TURNS}/{turn}{path}", headers=headers)).status_code for path in READS]
    signal = await http.post(f"{TURNS}/{turn}/signals/Comment", json={}, headers=headers)
    return [*found, signal.status_code]


async def check_separation(http, node, anna, bert):
    """Anna has the turn "7", and the turn "own" has no owner. Then Bert uses both ids for turns of his own."""
    own = await node.submit(Documents.process, Document(text="own"), to="documents", id="own")
    assert (await http.put(f"{TURNS}/7", json={"text": "anna"}, headers=anna)).status_code == 202

    async def are_waiting():
        timeline = (await http.get(f"{TURNS}/7/timeline", headers=anna)).json()
        return timeline.get("activity") == (await own.timeline()).activity == "parked"

    await poll_until(are_waiting)
    assert await statuses(http, "7", anna) == [200, 202, 200, 202]
    for turn, caller in (("7", bert), ("own", bert), ("own", anna), ((await own.timeline()).id, anna)):
        assert await statuses(http, turn, caller) == [404] * 4

    for turn in ("7", "own"):
        assert (await http.put(f"{TURNS}/{turn}", json={"text": "bert"}, headers=bert)).status_code == 202
    for turn, caller, label in (("7", bert, "b"), ("own", bert, "c"), ("7", anna, "a")):
        headers = caller | {"Idempotency-Key": "click"}
        signal = await http.post(f"{TURNS}/{turn}/signals/Decision", json={"label": label}, headers=headers)
        assert signal.status_code == 202
        assert (await http.get(f"{TURNS}/{turn}/result", headers=caller)).json() == {"label": label}
    assert [each for each in (await own.timeline()).entries if each.kind in ("signal", "end")] == []


async def test_users_of_one_client_reach_only_their_own_turns(tmp_path):
    path, user = webui(tmp_path, HEADER)
    async with served(clients=path) as (door, _, node):
        await check_separation(door.http, node, user("anna"), user("bert"))


async def test_clients_reach_only_their_own_turns(tmp_path):
    path = tmp_path / "clients.toml"
    anna, bert = (bearer(add_client(path, name, [])) for name in ("anna", "bert"))
    async with served(clients=path) as (door, _, node):
        await check_separation(door.http, node, anna, bert)


async def test_gateway_without_clients_reaches_no_turn_without_an_owner():
    async with served() as (door, _, node):
        await node.submit(Documents.process, Document(), to="documents", id="own")
        assert await statuses(door.http, "own", {}) == [404] * 4


@pytest.mark.slow
async def test_users_are_kept_apart_with_identities(tmp_path):
    path, user = webui(tmp_path, HEADER)
    world, pair, gateway = World(tmp_path), KeyPair.create(), Gateway(["documents"], port=0, clients=path)
    wanted = Wanted(key=pair.key, node="door", role="agent", names=("gateway", "webui"), gateway=True)
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        world.start()
        stack.callback(world.stop)
        await enter(world.enroller())
        agents = {"documents": Documents(), "classifier": Classifier()}
        node = await enter(world.node("office", agents, names=tuple(agents)))
        await enter(Node(identity=Identity(world.realm.enroll(pair, wanted, int(time.time()), 600)), agents=[gateway]))
        http = await enter(httpx.AsyncClient(base_url=gateway.url, timeout=120))
        await check_separation(http, node, user("anna"), user("bert"))


async def test_repetitions_join_and_mistakes_get_fitting_statuses():
    async def error(response):
        response = await response
        return response.status_code, response.json()["error"]["message"]

    async def signal(kind, key="click", **body):
        return await http.post(f"{TURNS}/7/signals/{kind}", json=body, headers={"Idempotency-Key": key})

    async with served(ChattyDocuments()) as (door, _, _):
        http = door.http
        assert await error(signal("Decision")) == (
            404,
            "you have no turn '7' of process. Check the id. A turn is removed a day after its end",
        )
        for _ in range(2):
            assert (await http.put(f"{TURNS}/7", json={"text": "a"})).json() == {"id": "7"}
        assert (await error(http.put(f"{TURNS}/7", json={"text": "b"})))[0] == 409
        assert await error(signal("Document")) == (
            400,
            "'Document' is not a signal of process. Its signals are: documents.Decision, documents.Comment",
        )
        for wrong in (
            signal("Decision", labl="a"),
            signal("Decision", key=""),
            http.put(f"{TURNS}/8", json={"text": 1}),
            http.put(f"{TURNS}/{'8' * 256}", json={}),
            http.get(f"{TURNS}/7/result?wait_s=nan"),
            http.get("/agents/documents/spell/turns/7/result"),
        ):
            assert (await error(wrong))[0] == 400
        for path in ("documents/echo", "documents/missing", "documents/chat", "classifier/classify"):
            assert (await error(http.put(f"/agents/{path}/turns/7", json={})))[0] == 404
        assert (await http.get(f"{TURNS}/7/result?wait_s=0.01")).status_code == 202

        assert (await signal("documents.Decision", label="a")).status_code == 202
        assert (await http.get(f"{TURNS}/7/result")).json() == {"label": "a"}
        assert (await http.get(f"{TURNS}/7")).json() == {"id": "7", "status": "completed", "parts": [{"label": "a"}]}
        assert (await signal("Decision", label="a")).status_code == 202
        status, message = await error(signal("Decision", key="late"))
        assert (status, "has ended" in message) == (409, True)


async def test_failed_turn_has_its_error_as_result_and_a_timeline_without_secrets():
    documents = Documents()
    documents.is_broken = True
    async with served(documents) as (door, _, _):
        await door.http.put(f"{TURNS}/7", json={"text": "secret letter"})
        await door.http.post(f"{TURNS}/7/signals/Decision", json={"label": "secret decision"})
        result = await door.http.get(f"{TURNS}/7/result")
        assert (result.status_code, result.json()["error"]["type"]) == (424, "HandlerFailed")
        state, timeline = [(await door.http.get(f"{TURNS}/7{path}")).json() for path in ("", "/timeline")]
        assert (state["status"], state["error"]["type"]) == ("failed", "HandlerFailed")
        assert "secret" not in str([result.text, state, timeline])
        steps = [(each["name"], each.get("error")) for each in timeline["entries"] if each["kind"] == "step"]
        assert steps == [("classify", None), ("enrich", None), ("file", "HandlerFailed")]

        document = (await door.http.get("/openapi.json")).json()
        paths = {
            path.removeprefix(f"{TURNS}/{{id}}"): each for path, each in document["paths"].items() if TURNS in path
        }
        assert {path: [*each] for path, each in paths.items()} == {
            "": ["put", "get"],
            "/timeline": ["get"],
            "/result": ["get"],
            "/signals/documents.Decision": ["post"],
            "/signals/documents.Comment": ["post"],
        }
        for path, body in (("", state), ("/timeline", timeline)):
            schema = paths[path]["get"]["responses"]["200"]["content"]["application/json"]["schema"]
            Draft202012Validator({**schema, "components": document["components"]}).validate(body)
        assert not [path for path in document["paths"] if "/echo/" in path]


async def test_turn_is_started_and_signalled_while_its_agent_is_away(monkeypatch):
    monkeypatch.setattr("agentbus.gateways._catalog.FRESH_S", 0)
    async with served() as (door, host, _):
        await door.http.get("/openapi.json")
        await host.stop()
        assert (await door.http.put(f"{TURNS}/7", json={})).status_code == 202
        assert (await door.http.post(f"{TURNS}/7/signals/Decision", json={"label": "a"})).status_code == 202
        assert (await door.http.get(f"{TURNS}/7")).json()["status"] == "waiting"
        async with Node("memory://office", agents=[Documents(), Classifier()]):
            assert (await door.http.get(f"{TURNS}/7/result")).json() == {"label": "a"}


async def test_stopping_gateway_ends_the_wait_for_a_result():
    async with served() as (door, _, _):
        await door.http.put(f"{TURNS}/7", json={})
        interrupts = door.gateway._drain.interrupts
        earlier = {*interrupts}
        waiting = asyncio.create_task(door.http.get(f"{TURNS}/7/result?wait_s=300"))
        await poll_until(lambda: interrupts - earlier)
        await door.node.stop()
        assert (await waiting).status_code == 202


async def test_requests_and_signals_count_against_the_quota_unless_they_are_refused(tmp_path):
    path, user = webui(tmp_path, HEADER + "quota_mib = 0.1\n")
    large = {"text": "x" * 40_000}
    async with served(clients=path) as (door, _, _):

        async def send(method, path):
            return (await door.http.request(method, f"{TURNS}/{path}", json=large, headers=user("anna"))).status_code

        assert [await send("POST", "7/signals/Comment") for _ in range(3)] == [404] * 3
        assert [await send("PUT", "7"), await send("POST", "7/signals/Comment")] == [202, 202]
        assert [await send("PUT", "8"), await send("POST", "7/signals/Comment")] == [507, 507]
