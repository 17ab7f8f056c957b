"""Each feature works with exactly its permissions in docs/nats-permissions.md, and uses each of them."""

from __future__ import annotations

import asyncio
import json
import re
import shutil
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import nats
import pytest
from google.protobuf.wrappers_pb2 import Int64Value, StringValue

from agentbus import (
    Agent,
    AllFailed,
    Backoff,
    Context,
    DeadlineExceeded,
    Node,
    StreamLimits,
    cooperative,
    every,
    on,
    rpc,
)
from agentbus._support._subjects import matches
from agentbus.runtime._lifecycle import _duplicate_agent_detection
from agentbus.storage import Bucket, Put
from harness.nats_server import NatsServer
from harness.waiting import until

from ..cli.tabs import Tabs, balance, charge
from ..security.realm.test_one_key_agents import Sale, Till, Total

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs" / "nats-permissions.md").read_text()
TABLE = PAGE.partition("| feature | publish | subscribe |")[2].partition("\n\n")[0]
FEATURES = {
    feature.strip(): tuple(re.findall(r"`([^`]+)`", cell) for cell in (publish, subscribe))
    for _, feature, publish, subscribe, _ in (row.split("|") for row in TABLE.strip().splitlines()[1:])
}
"""What a feature publishes, and what it subscribes to."""
ALWAYS = ("every node", "each agent")
WITHIN_S = 60.0

Scenario = Callable[[str, str], Awaitable[None]]
SCENARIOS: dict[str, Scenario] = {}


def of(feature: str) -> Callable[[Scenario], Scenario]:
    """The scenario of a row: it gets the URLs of the node that is held to the row, and of one that may do anything."""

    def mark(scenario: Scenario) -> Scenario:
        SCENARIOS[feature] = scenario
        return scenario

    return mark


class Thermostat(Agent):
    """Fails once, and then puts what it hears into a queue."""

    def __init__(self) -> None:
        self.heard: asyncio.Queue[str] = asyncio.Queue()

    async def take(self, word: StringValue) -> None:
        if word.value == "bad":
            raise ValueError("bad")
        await self.heard.put(word.value)

    async def next(self) -> str:
        return await asyncio.wait_for(self.heard.get(), WITHIN_S)


class Hearing(Thermostat):
    @on(StringValue, topic="room.*")
    async def hear(self, word: StringValue, ctx: Context) -> None:
        await self.take(word)


class Ticking(Agent):
    """Its first tick fails."""

    def __init__(self) -> None:
        self.ticks = 0

    @every(0.01)
    async def tick(self, ctx: Context) -> None:
        self.ticks += 1
        if self.ticks == 1:
            raise ValueError("the first one")


class Answering(Agent):
    @rpc(StringValue, StringValue)
    async def echo(self, word: StringValue, ctx: Context) -> StringValue:
        return word


class Bidding(Agent):
    @cooperative(Int64Value, StringValue)
    async def work(self, job: Int64Value, ctx: Context) -> StringValue:
        return StringValue(value=ctx.me)

    @work.cost
    def effort(self, job: Int64Value) -> float:
        return 1.0


class Billing(Thermostat):
    @on(StringValue, durable="billing", backoff=Backoff(first_s=0.01, max_s=0.01))
    async def bill(self, word: StringValue, ctx: Context) -> None:
        await self.take(word)


class EarlierBilling(Thermostat):
    """The consumer is there already, with another setting."""

    @on(StringValue, durable="billing", ack_wait_s=20.0)
    async def bill(self, word: StringValue, ctx: Context) -> None:
        await self.take(word)


def worker(url: str, agent: Agent | None = None, durable: StreamLimits | None = None) -> Node:
    return Node(url, realm="city", name="worker", agents={"thermostat": agent} if agent else {}, durable=durable)


def other(url: str, *agents: Agent) -> Node:
    return Node(url, realm="city", name="other", agents={f"other-{n}": agent for n, agent in enumerate(agents)})


async def ask(node: Node) -> None:
    """Asks by name, any and all."""
    name = "thermostat" if node.name == "other" else "other-0"
    await node.request(StringValue(), StringValue, to=name, timeout_s=WITHIN_S)
    await node.request(StringValue(), StringValue, timeout_s=WITHIN_S)
    await node.gather(StringValue(), StringValue, at_least=1, at_most=1, timeout_s=WITHIN_S)


@of("every node")
async def starts(mine: str, theirs: str) -> None:
    async with worker(mine):
        pass


@of("each agent")
async def ticks(mine: str, theirs: str) -> None:
    agent = Ticking()
    async with worker(mine, agent):
        await until(lambda: agent.ticks > 1)


@of("publish events")
async def publishes(mine: str, theirs: str) -> None:
    agent = Hearing()
    async with other(theirs, agent), worker(mine) as node:
        await node.publish(StringValue(value="warm"), topic="room.north")
        assert await agent.next() == "warm"


@of("receive events")
async def hears(mine: str, theirs: str) -> None:
    agent = Hearing()
    async with worker(mine, agent), other(theirs) as node:
        await node.publish(StringValue(value="warm"), topic="room.north")
        assert await agent.next() == "warm"


@of("send requests")
async def asks(mine: str, theirs: str) -> None:
    async with other(theirs, Answering()), worker(mine) as node:
        await ask(node)


@of("answer requests")
async def answers(mine: str, theirs: str) -> None:
    async with worker(mine, Answering()), other(theirs) as node:
        await ask(node)


@of("answer `agentbus ps` and other NATS clients")
async def answers_clients(mine: str, theirs: str) -> None:
    async with worker(mine, Ticking()):
        client = await nats.connect(theirs)
        told = json.loads((await client.request("$SRV.PING", timeout=WITHIN_S)).data)
        await client.close()
    assert told["name"] == "thermostat"


@of("offer jobs")
async def offers(mine: str, theirs: str) -> None:
    async with other(theirs, Bidding(), Bidding()), worker(mine) as node:
        await node.delegate(Int64Value(value=1), StringValue, deadline_s=WITHIN_S)


@of("bid for jobs")
async def bids(mine: str, theirs: str) -> None:
    async with worker(mine, Bidding()), other(theirs) as node:
        await node.delegate(Int64Value(value=1), StringValue, deadline_s=WITHIN_S)


@of("publish durable events")
async def stores(mine: str, theirs: str) -> None:
    async with worker(mine) as node:
        assert await node.publish(StringValue(value="due"), durable=True, timeout_s=WITHIN_S)


@of("receive durable events")
async def bills(mine: str, theirs: str) -> None:
    agent = Billing()
    async with other(theirs, EarlierBilling()):
        pass
    async with other(theirs) as node:
        for word in ("bad", "good"):
            await node.publish(StringValue(value=word), durable=True, timeout_s=WITHIN_S)
        async with worker(mine, agent) as mine_node:
            while await agent.next() != "good":  # the others were stored before
                pass
            await until(lambda: mine_node.agent_statistics("thermostat").behaviors["bill"].dead_lettered)


@of("change the limits of durable events")
async def changes(mine: str, theirs: str) -> None:
    async with other(theirs) as node:  # makes the streams, where they are not there yet
        await node.publish(StringValue(value="due"), durable=True, timeout_s=WITHIN_S)
    async with worker(mine, durable=StreamLimits(max_bytes=300 << 20)) as node:
        await node.publish(StringValue(value="due"), durable=True, timeout_s=WITHIN_S)


@of("use the bucket `things`")
async def keeps(mine: str, theirs: str) -> None:
    async with other(theirs) as node:  # it is there already, with another setting
        await Bucket.open(node.transport, "things", realm="city", history=2, timeout_s=WITHIN_S)
    async with worker(mine) as node:
        things = await Bucket.open(node.transport, "things", realm="city", timeout_s=WITHIN_S)
        for hundred in range(4):  # so much that the server controls the flow
            await things.commit([Put(f"key{hundred}.{number}", bytes(10_000)) for number in range(100)])
        assert await things.get("key1.7") is not None
        async with things.watch() as watch:
            for _ in range(400):
                assert await watch.next(timeout_s=WITHIN_S) is not None


SEEN = "$JS.API.STREAM.MSG.GET.agentbus_city_seen"
"""The permission that a publisher of live events tries once, and can do without."""


def test_each_feature_of_the_table_has_its_scenario() -> None:
    assert list(FEATURES) == list(SCENARIOS)


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NatsServer]:
    users: list[dict[str, object]] = [{"user": "anybody", "password": "x"}]
    for number, feature in enumerate([*FEATURES, ALWAYS[0]]):  # the last one is for what is not permitted
        rows = [FEATURES[row] for row in dict.fromkeys((*ALWAYS, feature))]
        publish, subscribe = ([pattern for row in rows for pattern in row[half]] for half in (0, 1))
        permissions = {"publish": publish, "subscribe": subscribe}
        users.append({"user": f"feature-{number}", "password": "x", "permissions": permissions})
    without_inboxes = {"publish": ["city.call.*", "city.closed.*", "city.to.*.*"]}
    users.append({"user": "buyer-without-inboxes", "password": "x", "permissions": without_inboxes})
    extra = f"trace: true\nauthorization: {json.dumps({'users': users})}"
    running = NatsServer(tmp_path_factory.mktemp("permissions"), extra=extra).start()
    yield running
    running.stop()


@pytest.mark.slow
@pytest.mark.parametrize("feature", FEATURES)
async def test_a_feature_needs_its_permissions_and_no_others(feature: str, server: NatsServer) -> None:
    user = f"feature-{list(FEATURES).index(feature)}"
    await SCENARIOS[feature](f"nats://{user}:x@{server.where}", f"nats://anybody:x@{server.where}")
    lines = [line for line in (server.folder / "nats.log").read_text().splitlines() if f'/user:{user}"' in line]
    assert [line for line in lines if "Violation" in line and not (feature == "publish events" and SEEN in line)] == []
    used = {
        kind: {found[1] for line in lines if (found := re.search(rf"<<- \[{kind} (\S+)", line))}
        for kind in ("H?PUB", "SUB")
    }
    for patterns, subjects in zip(FEATURES[feature], used.values(), strict=True):
        assert [pattern for pattern in patterns if not any(matches(pattern, one) for one in subjects)] == []


@contextmanager
def server_for(folder: Path, caption: str, bucket: str, agent: str, *subscribed: str) -> Iterator[str]:
    """Yields the URL of a user with the permissions of the list item `caption`, and checks that they were enough."""
    rows = [row for name, row in FEATURES.items() if name in ALWAYS or re.search("events|requests|bucket", name)]
    publish, subscribe = ([pattern for row in rows for pattern in row[half]] for half in (0, 1))
    further = re.findall(r"`(\S+\.\S+)`", PAGE.partition(f"* {caption} `{agent}`")[2].partition("\n* ")[0])
    permissions = {"publish": publish + further, "subscribe": [*subscribe, *subscribed]}
    users = json.dumps({"users": [{"user": "bar", "password": "x", "permissions": permissions}]})
    users = users.replace("things", bucket).replace("thermostat", agent)
    server = NatsServer(folder, extra=f"authorization: {users}").start()
    try:
        yield f"nats://bar:x@{server.where}"
    finally:
        server.stop()
    assert "Violation" not in (folder / "nats.log").read_text()


@pytest.mark.slow
async def test_an_entity_works_with_its_permissions(tmp_path: Path) -> None:
    with server_for(tmp_path, "The entity", "entity-tabs", "tabs", "city.entity.>") as url:
        async with Node(url, realm="city", name="worker", agents=[Tabs()]) as node:
            await charge(node, "ann", 5, close_in_s=3600)
            assert await balance(node, "ann") == 5


@pytest.mark.slow
async def test_a_checkpointed_agent_works_with_its_permissions(tmp_path: Path) -> None:
    with server_for(tmp_path, "The checkpointed agent or singleton entity", "checkpoints", "till") as url:
        for cents in (5, 10):
            async with Node(url, realm="city", name="worker", agents=[Till()]) as node:
                assert (await node.request(Sale(cents=5), Total, to="till")).cents == cents


async def test_a_job_fails_with_the_remedy_if_its_buyer_may_not_send_awards(server: NatsServer) -> None:
    mine, theirs = (f"nats://{user}:x@{server.where}" for user in ("buyer-without-inboxes", "anybody"))
    async with other(theirs, Bidding()), worker(mine) as node:
        with pytest.raises(AllFailed, match=r"Allow this node to publish to city\.in\.>"):
            await node.delegate(Int64Value(value=1), StringValue, deadline_s=WITHIN_S)


async def test_what_is_not_permitted_is_logged_and_the_request_ends_with_its_deadline(
    server: NatsServer, caplog: pytest.LogCaptureFixture
) -> None:
    user = f"feature-{len(FEATURES)}"
    async with worker(f"nats://{user}:x@{server.where}") as node:
        with pytest.raises(DeadlineExceeded):
            await node.request(StringValue(), StringValue, to="other-0", timeout_s=0.2)
        await until(lambda: "city.to.other-0" in caplog.text)
    assert "nats_fault" in caplog.text
    assert "kind=permission" in caplog.text


async def test_the_configuration_lets_agents_talk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    accounts = (ROOT / "examples" / "deployment" / "restricted-accounts.conf").read_text()
    monkeypatch.setenv("OPERATOR_PASSWORD", "secret-o")
    monkeypatch.setenv("WORKER_PASSWORD", "secret-w")
    server = NatsServer(tmp_path, extra=accounts).start()
    try:
        urls = f"nats://worker:secret-w@{server.where}", f"nats://operator:secret-o@{server.where}"
        for scenario in (publishes, hears, asks, answers, answers_clients):
            await scenario(*urls)
        monkeypatch.setattr(_duplicate_agent_detection, "ANSWER_S", 0)
        async with worker(urls[0], Answering()) as node:
            await _duplicate_agent_detection.warn_of_duplicates(node)  # `agentbus run` makes this check.
            await node.transport.flush()
    finally:
        server.stop()
    lines = (tmp_path / "nats.log").read_text().splitlines()
    assert [line for line in lines if "Violation" in line and SEEN not in line] == []


async def test_a_copy_of_a_stopped_servers_store_has_its_events(tmp_path: Path) -> None:
    for folder in ("before", "after"):
        (tmp_path / folder).mkdir()
    server = NatsServer(tmp_path / "before").start()
    try:
        await stores(server.url, server.url)
    finally:
        server.stop()
    shutil.copytree(tmp_path / "before" / "js", tmp_path / "after" / "js")
    server = NatsServer(tmp_path / "after").start()
    try:
        agent = Billing()
        async with worker(server.url, agent):
            assert await agent.next() == "due"
    finally:
        server.stop()
