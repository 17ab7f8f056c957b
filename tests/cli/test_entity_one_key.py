"""``agentbus entity`` and ``agentbus ps`` for checkpointed agents and singleton entities."""

import pytest

from agentbus import Backoff, Context, Message, Node, on, rpc
from agentbus.entities import Entity
from agentbus.storage import CheckpointedAgent
from harness.machine_fleet import eventually
from harness.nats_server import NatsServer

from .commands import agentbus
from .test_entity import failure, records

pytestmark = pytest.mark.slow


class Fare(Message, package="test.cli.one_key"):
    cents: int


class Refund(Message, package="test.cli.one_key"):
    cents: int


class Sum(Message, package="test.cli.one_key"):
    cents: int


class Till(CheckpointedAgent):
    checkpoint_bucket = "tills"

    def __init__(self):
        self.cents = 0

    def snapshot(self):
        return b"%d cents" % self.cents

    def restore(self, state):
        self.cents = int(state.split()[0])

    @on(Fare, durable="till", backoff=Backoff(first_s=600, max_s=600))
    async def book(self, fare: Fare, ctx: Context) -> None:
        self.cents += 100 // fare.cents

    @rpc(Sum, Sum)
    async def total(self, _: Sum, ctx: Context) -> Sum:
        return Sum(cents=self.cents)


class RefundingTill(Till):
    @on(Refund, durable="till")
    async def refund(self, refund: Refund, ctx: Context) -> None:
        self.cents -= refund.cents


class Safe(Entity):
    singleton = True
    state = Sum

    @rpc(Fare, Sum)
    async def deposit(self, fare: Fare, ctx) -> Sum:
        ctx.state.cents += fare.cents
        return ctx.state


@pytest.fixture
def url(tmp_path):
    server = NatsServer(tmp_path).start()
    yield server.url
    server.kill()


async def total(node):
    return (await node.request(Sum(), Sum, to="till", timeout_s=60)).cents


async def test_checkpointed_agent_is_listed_shown_and_unblocked(url):
    link = f"--url={url}"
    async with Node(url, name="bar", agents=[Till()]) as node:
        for cents in (0, 20):
            await node.publish(Fare(cents=cents), durable=True)
        shown = await eventually(
            lambda: agentbus("entity", "show", "till", link), lambda ended: "attempts" in ended.out
        )
        assert '"unfinished"' in shown.out
        assert "of till is a dead letter" in (await agentbus("entity", "skip", "till", link)).out
        assert await total(node) == 5
        (listed,) = await records("entity", "ls", link)
        assert (listed["name"], listed["holders"], listed["unheld"]) == ("till", {"bar": 1}, 0)
        assert "Checkpoints.forget('till')" in await failure("entity", "rm", "till", link)
    assert await records("entity", "show", "till", link) == [
        {"key": "state", "checkpoint_version": 1, "bytes": 7, "text": "5 cents"}
    ]
    assert await records("entity", "keys", "till", link) == [{"key": "state"}]
    assert "only one key" in await failure("entity", "show", "till", "ann", link)


async def test_singleton_entity_is_shown_and_deleted(url):
    link = f"--url={url}"
    async with Node(url, agents=[Safe()]) as node:
        await node.request(Fare(cents=3), Sum, to="safe")
        assert (await records("entity", "show", "safe", link))[0]["state"] == {"cents": "3"}
        await records("entity", "rm", "safe", link)
        assert "has no stored state" in await failure("entity", "show", "safe", link)
        assert "test.cli.one_key.Other" in await failure("entity", "rm-type", "safe", "test.cli.one_key.Other", link)


async def test_type_is_removed_only_after_its_holder_has_stopped(url):
    link = f"--url={url}"
    async with Node(url) as client:
        async with Node(url, agents={"till": RefundingTill()}):
            await client.publish(Refund(cents=1), durable=True)
            assert await total(client) == -1
            assert "still handle" in await failure("entity", "rm-type", "till", "test.cli.one_key.Refund", link)
        await client.publish(Fare(cents=10), durable=True)
        row = next(each for each in (await agentbus("ps", link)).out.splitlines() if each.startswith("till"))
        assert "unsubscribed" in row
        async with Node(url, agents=[Till()]):
            await records("entity", "rm-type", "till", "test.cli.one_key.Refund", link)
            assert await total(client) == 9
