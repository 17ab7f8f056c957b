"""Releases that change the class of a reminder."""

import pytest
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass

from agentbus import on
from agentbus.entities import Entity, reminder
from agentbus.errors import ConfigurationError
from tests.entities.journal import simulated

from .shop import Bought, Cents, send


def refunds(received, kind=FieldDescriptorProto.TYPE_INT64, **numbers):
    """Return a release whose reminder has these fields. Each class needs its own pool, because they share a name."""
    file = FileDescriptorProto(name="refund.proto", package="releases", syntax="proto3")
    fields = [FieldDescriptorProto(name=name, number=number, type=kind, label=1) for name, number in numbers.items()]
    file.message_type.add(name="Refund", field=fields)
    pool = DescriptorPool()
    pool.Add(file)
    refund = GetMessageClass(pool.FindMessageTypeByName("releases.Refund"))

    class Refunds(Entity):
        state = Cents

        @on(Bought, key="email")
        async def buy(self, bought, ctx):
            ctx.remind("refund", refund(**dict.fromkeys(numbers, bought.number)), after_s=10)

        @reminder(refund)
        async def pay(self, message, ctx):
            received.append([value for _, value in message.ListFields()])

    return [Refunds()]


@pytest.mark.parametrize(
    ("change", "remedy"),
    [({"amount": 2}, "number=1"), ({"cents": 1, "kind": FieldDescriptorProto.TYPE_STRING}, "Restore its type")],
)
@simulated
async def test_a_changed_field_is_refused_only_while_a_reminder_is_pending(sim, change, remedy):
    received = []
    await send(await sim.node("old", agents=refunds(received, cents=1)), Bought, [5])
    await sim.sleep(1)
    with pytest.raises(ConfigurationError, match=remedy):
        await sim.node("early", agents=refunds(received, **change))
    await sim.sleep(12)
    await sim.node("new", agents=refunds(received, **change))
    assert received == [[5]]


@pytest.mark.slow
@pytest.mark.parametrize(("change", "values"), [({"amount": 1}, [5]), ({"cents": 1, "fee": 2}, [5]), ({}, [])])
@simulated
async def test_a_pending_reminder_survives_a_harmless_change(sim, change, values):
    received = []
    await send(await sim.node("old", agents=refunds(received, cents=1)), Bought, [5])
    await sim.sleep(1)
    await sim.stop("old")
    await sim.node("new", agents=refunds(received, **change))
    await sim.sleep(12)
    assert received == [values]
