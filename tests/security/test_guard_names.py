"""Whom a node may speak as: the agents that it is enrolled for, and nobody else.

These tests check a guarantee of SECURITY.md (T9): `ctx.sender` is bound to the sender's key.
"""

from __future__ import annotations

import asyncio

import pytest

from agentbus import Node
from agentbus.errors import ConfigurationError, Unauthorized
from agentbus.messaging._encoding._serialization import SEALED, Frame, encode_frame, full_name
from agentbus.security import Guard, KeyPair
from examples.climate.v1.climate_pb2 import Reading, TargetReply, TargetRequest
from harness.waiting import until
from tests.wire import wire

from .guarded import READING, Hall, node, sealed
from .guards import ISSUERS, enrolled, guard, pair_of


async def test_a_node_hosts_and_speaks_as_whom_it_is_enrolled_for() -> None:
    async with node("memory://names", "b", "hall") as b:
        await b.add(Hall(), name="hall")
        with pytest.raises(Unauthorized, match="may not send messages as 'attic'"):
            await b.add(Hall(), name="attic")
    with pytest.raises(ConfigurationError, match="write Node"):
        async with Node("memory://names", realm="city", name="other", guard=guard("b")):
            pass
    with pytest.raises(ConfigurationError, match="write Node"):
        async with Node("memory://names", realm="village", name="b", guard=guard("b")):
            pass


async def test_no_enrolled_node_speaks_in_anothers_name() -> None:
    hall, by, spy = Hall(), guard("b", "hall"), guard("c", "spy", "attic")
    async with node("memory://names", "b", agents={"hall": hall}, by=by) as b, wire("memory://names") as bare:
        bare.transport.send(READING, sealed(spy, "attic", Reading(room="so named"), 1))
        bare.transport.send(READING, sealed(spy, "spy", Reading(room="inside"), 2, says="attic"))
        loose = Guard(pair_of("c"), enrolled("c", "*"), ISSUERS, "city")
        loose._enrolment = enrolled("c", "spy")
        bare.transport.send(READING, sealed(loose, "attic", Reading(room="outside"), 3))
        await until(lambda: b.statistics().malformed == 2)
        assert hall.rooms() == ["so named"], "where two nodes are enrolled for one name, both speak in it"
        assert by.counters.strangers == 1


async def test_answers_of_several_agents_in_one_frame_are_by_agents_of_that_node_only() -> None:
    halls = {f"hall-{number}": Hall() for number in range(4)}
    by, asks = guard("b", "hall-*"), guard("a")
    url = "memory://several"
    async with node(url, "b", agents=dict(halls), by=by), node(url, "a", by=asks) as a, wire(url) as bare:
        gathered = await a.gather(TargetRequest(), TargetReply, at_most=4)
        assert sorted(reply.sender for reply in gathered) == sorted(halls)
        heard = bare.hear("city.all.>")
        await bare.flush()
        asking = asyncio.create_task(a.gather(TargetRequest(), TargetReply, at_most=6, timeout_s=60.0))
        await until(lambda: heard)
        inbox, first, _ = heard[0].reply.rsplit("_", 2)
        spy = guard("c", "spy", "second-*")
        for number, names in enumerate((["spy", "hall-1"], ["spy", "second-1"])):
            answers = [TargetReply(celsius=-1.0).SerializeToString()] * 2
            frame = Frame(full_name(TargetReply), "spy", 1, 0, number, 0, answers, [], [], [int(first)] * 2, names)
            body = encode_frame(frame)
            lie = spy.seal(body, subject=inbox, reply="", source="spy", epoch=1, durable=False)
            bare.transport.send(inbox, SEALED + lie)
        senders = [reply.sender for reply in await asking]
        assert sorted(senders) == [*sorted(halls), "second-1", "spy"], "in their own names only"
        assert a.statistics().malformed == 1


@pytest.mark.parametrize("name", ["", "a b", "x" * 300])
def test_a_name_that_is_none_is_nobodys(name: str) -> None:
    loose = Guard(pair_of("c"), enrolled("c", "*"), ISSUERS, "city")
    other = guard("b")
    try:
        sent = loose.seal(b"", subject="x", reply="", source=name, epoch=1, durable=False)
    except Unauthorized:
        return
    with pytest.raises(Unauthorized, match="no name"):
        other.open(sent, subject="x", reply="", ear="", durable=False)


def test_an_enrolment_of_another_key_or_by_nobody_makes_no_guard() -> None:
    with pytest.raises(Unauthorized, match="another key"):
        Guard(KeyPair.create(), enrolled("b"), ISSUERS, "city")
    with pytest.raises(Unauthorized, match="not by the issuer"):
        Guard(pair_of("b"), enrolled("b"), {}, "city")
    with pytest.raises(ConfigurationError, match="window_s"):
        guard("b", window_s=0)
