"""Only an operator's explicit acceptance delivers the dead letters of a cut or revoked key."""

import pytest
from google.protobuf.wrappers_pb2 import Int64Value, StringValue

from agentbus import Agent, Context, Refused, on
from agentbus.entities import Entity
from agentbus.messaging._encoding._serialization import ReturnedEvent
from agentbus.security.realm._server_push_and_drift import push
from harness.machine_fleet import eventually, now
from harness.waiting import poll_until
from tests.cli.commands import agentbus

pytestmark = pytest.mark.slow


def shop(kind, handled):
    class Shop(Agent):
        @on(StringValue, durable="shop")
        async def ship(self, order: StringValue, ctx: Context) -> None:
            handled.append((ctx.sender, len(order.value)))

    class Orders(Entity):
        state = Int64Value

        @on(StringValue, key=lambda order: "all")
        async def ship(self, order: StringValue, ctx: Context) -> None:
            handled.append((ctx.sender, len(order.value)))

    return {"shop": Orders() if kind == "entity" else Shop()}


async def store_and_withdraw(world, how, size=1):
    async with world.node("till") as till:
        await till.publish(StringValue(value="x" * size), durable=True)
    if how == "cut":
        await push(world.realm, world.realm.rotate("agent", now(), keep=False), now())
    else:
        world.realm.revoke(till._identity.credentials.pair.public, now() - 600)


@pytest.mark.parametrize(
    ("kind", "how", "size"), [("agent", "cut", 1_500_000), ("agent", "revoked", 1), ("entity", "cut", 1)]
)
async def test_a_letter_needs_an_operators_acceptance(worlds, kind, how, size):
    world, handled = worlds(entities=("shop",)), []
    async with world.enroller(), world.node("desk", role="operator") as desk:
        await store_and_withdraw(world, how, size)
        async with world.node("host", shop(kind, handled), names=("shop",)) as host:
            (letter,) = await eventually(desk.dead_letters.ls)
            await poll_until(lambda: desk._identity._keys.cut or desk._identity._keys.revoked)
            with pytest.raises(Refused, match="--accept"):
                await desk.dead_letters.retry(letter.number)
            for sender, accepted in ((host, True), (desk, False)):
                event = ReturnedEvent(subject=letter.subject, body=letter.body, accepted=accepted)
                await sender.publish(event, topic=letter.consumer, durable=True)
            await eventually(desk.dead_letters.ls, lambda letters: len(letters) == 3 or handled)
            assert not handled
            await desk.dead_letters.retry(letter.number, accept=True)
            await poll_until(lambda: handled)
            assert handled == [("till", size)]


async def test_the_command_accepts_genuine_letters_and_keeps_altered_ones(world, tmp_path):
    handled, admin = [], str(tmp_path / "admin.id")
    async with world.enroller(), world.node("desk", role="operator") as desk:
        await store_and_withdraw(world, "cut")
        stored = await desk.transport.last("agentbus_plant_log", "plant.log.>")
        await desk.transport.store(stored.subject, stored.body + b"x", message_id="altered")
        world.credentials("admin", "operator").save(admin)
        async with world.node("host", shop("agent", handled)):
            await eventually(desk.dead_letters.ls, lambda letters: len(letters) == 2)
            ended = await agentbus("dead", "retry", "--all", "--accept", "--identity", admin)
            assert ended.status != 0
            assert "has been altered" in ended.err
            await poll_until(lambda: handled)
            assert [letter.body for letter in await desk.dead_letters.ls()] == [stored.body + b"x"]
