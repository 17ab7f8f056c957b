"""Releases that change the fields of a durable event, for every kind of agent."""

from itertools import count

import pytest
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass

from agentbus import Agent, on
from agentbus.errors import ConfigurationError
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Simulation
from tests.entities.journal import simulated

from .shop import Paid, Shop, alarms, retry_letters, send

pytestmark = pytest.mark.slow

_names = count()


class Checkpointed(CheckpointedAgent):
    def snapshot(self):
        return b"state"

    def restore(self, state):
        pass


class Singleton(Checkpointed):
    singleton = True


def top_up(kind=FieldDescriptorProto.TYPE_INT64, only_in=None, **numbers):
    """Return an event class with these fields, also in its `lines`. The classes share a name, so each needs a pool."""
    file = FileDescriptorProto(name="top_up.proto", package="releases", syntax="proto3")
    fields = [FieldDescriptorProto(name=name, number=number, type=kind, label=1) for name, number in numbers.items()]
    file.message_type.add(name="Line", field=[] if only_in == "TopUp" else fields)
    event = file.message_type.add(name="TopUp", field=[] if only_in == "Line" else fields)
    event.field.add(name="lines", number=9, type="TYPE_MESSAGE", type_name=".releases.Line", label="LABEL_REPEATED")
    pool = DescriptorPool()
    pool.Add(file)
    return GetMessageClass(pool.FindMessageTypeByName("releases.TopUp"))


OLD = top_up(cents=1)
RENAMED = top_up(amount=2)


def release(base, event, *, stuck=False, **members):
    @on(event, **({"key": lambda _: "ann"} if base is Shop else {"durable": "wallets"}))
    async def book(self, message, ctx):
        if stuck:
            raise ConnectionError

    return {"wallets": type(f"Wallets{next(_names)}", (base,), {"book": book, **members})()}


@pytest.mark.parametrize(
    ("event", "changed", "stuck", "remedy"),
    [
        (OLD(cents=5), RENAMED, False, "'cents'.*number=1"),
        (OLD(cents=5), RENAMED, True, "'cents'.*number=1"),
        (OLD(lines=[{}, {"cents": 5}]), RENAMED, False, "'lines.cents'"),
        (OLD(cents=5), top_up(FieldDescriptorProto.TYPE_STRING, cents=1), False, "Restore its type"),
        (top_up(only_in="TopUp", cents=1)(cents=5), top_up(only_in="Line", cents=1), False, "'cents'"),
    ],
    ids=["unread", "retried", "nested", "type", "moved"],
)
@pytest.mark.parametrize("signed", [False, True])
def test_an_entity_is_refused_while_an_event_would_lose_a_value(signed, event, changed, stuck, remedy):
    async def scenario(sim):
        web = await sim.node("web")
        await sim.node("old", agents=release(Shop, type(event), stuck=stuck))
        if not stuck:
            await sim.stop("old")
        await web.publish(event, durable=True)
        await sim.sleep(2)
        with pytest.raises(ConfigurationError, match=f"TopUp are waiting.*{remedy}"):
            await sim.node("new", agents=release(Shop, changed))

    Simulation(signed=signed).run(scenario)


@pytest.mark.parametrize("base", [Shop, Agent, Checkpointed, Singleton])
@pytest.mark.parametrize("changed", [top_up(cents=1, fee=2), top_up(amount=1)], ids=["added", "same number"])
@simulated
async def test_a_compatible_release_with_a_new_handler_and_its_rollback_log_no_warning(sim, base, changed):
    received = []

    @on(Paid, **({"key": "email"} if base is Shop else {"durable": "payments"}))
    async def pay(self, paid, ctx):
        received.append(paid.number)

    web = await sim.node("web")
    await sim.node("n0", agents=release(base, OLD))
    for number, agents in enumerate([release(base, changed, pay=pay), release(base, OLD)]):
        await web.publish(OLD(cents=5), durable=True)
        await sim.node(f"n{number + 1}", agents=agents)
        await sim.stop(f"n{number}")
        await sim.sleep(4)
    assert alarms(sim) == []
    await send(web, Paid, [7])
    await sim.sleep(1)
    await sim.stop("n2")
    await sim.node("n3", agents=release(base, changed, pay=pay))
    await retry_letters(web)
    await sim.sleep(1)
    assert received == [7]
