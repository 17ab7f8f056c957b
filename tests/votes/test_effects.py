"""An effect happens once for each decision, and a voter applies no decision that it understands only in part."""

import asyncio

import pytest

from agentbus import Agent, Message, rpc
from agentbus.errors import Busy, DefinitionError
from agentbus.security import KeyPair
from agentbus.testing import Simulation
from agentbus.votes import Voter, enacts, propose
from agentbus.votes._ballots import Ballot

from .city import CHARTER, KEYS, Undo, Use, cast, city, submit
from .test_voting import logged, simulated

NORTH = KEYS["north"]


class Pay(Message, package="votetest"):
    number: int = 0


def treasurer(paid, **options):
    class Treasurer(Voter):
        total = 0

        @enacts(Undo, replay=False)
        async def pay(self, decision, ctx):
            paid.append(decision.number)
            await asyncio.sleep(1)

        @enacts(Undo, replay=True)
        async def count(self, decision, ctx):
            self.total += 1

        @rpc(Use, Use)
        async def report(self, request, ctx):
            return Use(version=self.total)

    return Treasurer(CHARTER, KEYS["new"], **options)


async def grant(sim, hall):
    await propose(hall, CHARTER, Undo(), key=NORTH)
    await sim.sleep(5)


@pytest.mark.parametrize("change", ["stop", "crash", "second copy"])
def test_effect_runs_once_while_the_state_is_rebuilt(change):
    async def scenario(sim):
        hall, _ = await city(sim, names=("north",))
        paid = []
        await sim.node("first", agents=[treasurer(paid)])
        await sim.sleep(3)
        for _ in range(2):
            await grant(sim, hall)
        if change == "stop":
            await sim.stop("first")
        elif change == "crash":
            sim.crash("first")
        await sim.node("second", agents=[second := treasurer(paid)])
        await grant(sim, hall)
        assert (paid, second.total) == ([0, 1, 2], 3)

    Simulation(seed=1).run(scenario)


@simulated
async def test_interrupted_effect_repeats_with_the_same_keys(sim):
    keys, payments, paused = [], [], asyncio.Event()

    class Bank(Agent):
        @rpc(Pay, Pay)
        async def pay(self, request, ctx):
            payments.append((request.number, ctx.idempotency_key))
            return request

    class Payer(Voter):
        @enacts(Undo, replay=False)
        async def pay(self, decision, ctx):
            keys.append(ctx.idempotency_key)
            await ctx.request(Pay(number=decision.number), Pay, to="bank")
            assert await propose(ctx, CHARTER, Use(), key=NORTH, id=f"after-{decision.number}")
            if not paused.is_set():
                paused.set()
                await asyncio.Event().wait()

    hall, _ = await city(sim)
    await sim.node("payer", agents=[Payer(CHARTER, KEYS["new"])])
    await hall.add(Bank())
    await sim.sleep(3)
    await grant(sim, hall)
    await paused.wait()
    sim.crash("payer")
    await sim.restart("payer")
    await sim.sleep(20)
    await grant(sim, hall)
    assert keys[0] == keys[1] != keys[2]
    assert sorted(number for number, _ in set(payments)) == [0, 2]


@pytest.mark.parametrize(("effects_from", "expected"), [(0, [0, 1, 2]), (1, [1, 2]), (2, [2])])
def test_voter_without_a_position_must_be_told_where_to_begin(effects_from, expected):
    async def scenario(sim):
        hall, _ = await city(sim, names=("north",))
        for _ in range(2):
            await grant(sim, hall)
        paid = []
        for options, remedy in (({}, "effects_from=2"), ({"effects_from": 3}, "at most 2")):
            await sim.node(name := f"unsure-{len(options)}", agents=[treasurer(paid, **options)])
            await sim.sleep(5)
            with pytest.raises(Busy, match=remedy):
                await hall.request(Use(), Use, to="treasurer")
            await sim.stop(name)
        for name in ("told", "told-again"):
            await sim.node(name, agents=[treasurer(paid, effects_from=effects_from)])
            await (grant(sim, hall) if name == "told" else sim.sleep(5))
            await sim.stop(name)
        assert paid == expected

    Simulation(seed=1).run(scenario)


@simulated
async def test_decision_with_unknown_fields_stops_the_voter(sim):
    hall, _ = await city(sim, names=("north",))
    paid = []
    await sim.node("treasury", agents=[voter := treasurer(paid)])
    await sim.sleep(3)
    payload = Undo(version=5).SerializeToString() + b"\xf8\x01\x01"  # Field 31 is 1.
    newer = await submit(hall, Ballot.create(CHARTER, "votetest.Undo", payload, 1 << 62, b"", NORTH))
    await cast(hall, newer, "east")
    await grant(sim, hall)
    assert (paid, voter.total) == ([], 0)
    assert "decision 0 has fields" in logged(sim, "cannot be enacted")[0]["error"]


@pytest.mark.parametrize("options", [{}, {"replay": None}, {"replay": "no"}])
def test_enacts_requires_replay(options):
    with pytest.raises(DefinitionError, match="needs replay="):
        enacts(Use, **options)


def district(key, keys):
    class District(Voter):
        @enacts(Undo, replay=False)
        async def pay(self, decision, ctx):
            keys.append((key, ctx.idempotency_key))

    return District(CHARTER, key)


@pytest.mark.parametrize("names", [("east", "south"), ("east", "new"), ("east", "south", "east")])
def test_effect_runs_once_for_each_key_under_one_agent_name(names):
    async def scenario(sim):
        hall, _ = await city(sim, names=("north",))
        runs = []
        for number, name in enumerate(names):
            await sim.node(f"district-{number}", agents=[district(KEYS[name], runs)])
        await sim.sleep(3)
        await grant(sim, hall)
        assert sorted(key.public for key, _ in runs) == sorted(KEYS[name].public for name in set(names))
        assert len({idempotency_key for _, idempotency_key in runs}) == 2

    Simulation(seed=1).run(scenario)


@simulated
async def test_effect_is_not_repeated_by_a_non_member_that_creates_a_key_at_each_start(sim):
    hall, _ = await city(sim, names=("north",))
    runs = []
    for name in ("first", "second"):
        await sim.node(name, agents=[district(KeyPair.create(), runs)])
        await sim.sleep(3)
    await grant(sim, hall)
    assert len(runs) == 1
    assert "Give all copies the same key" in logged(sim, "cannot start")[0]["error"]
