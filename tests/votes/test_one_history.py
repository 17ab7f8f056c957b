"""Voters vote on the current state, and nobody continues a log that has lost records or has forked."""

from __future__ import annotations

import asyncio

import pytest

from agentbus import Context
from agentbus._inspection._discovery import read_problems
from agentbus._inspection._queries import CommandConnection
from agentbus._inspection._reported_problems import with_reports
from agentbus.ledger import InBucket
from agentbus.ledger._merkle import inclusion_ranges, leaf_hash, root_before, root_of
from agentbus.runtime._discovery_protocol import PROBLEMS
from agentbus.testing import Simulation
from agentbus.votes import Clerk, enacts, propose, votes
from agentbus.votes._ballots import Ballot
from tests.votes.city import CHARTER, LOG, NAMES, Member, Undo, Use, ballot, city, clerk, submit, witnesses
from tests.votes.test_voting import NORTH, forge, logged, simulated


class Careful(Member):
    """Records how many decisions it had enacted when it was asked for each opinion."""

    enacting_s = 0.0

    @votes(Use)
    async def opinion(self, proposal, ctx):
        self.asked.append((proposal.version, len(self.seen)))
        await asyncio.sleep(0.05)
        return True

    @enacts(Use, replay=True)
    async def use(self, decision, ctx):
        await asyncio.sleep(self.enacting_s)
        self.seen.append(decision.number)


@pytest.mark.slow
@simulated
async def test_a_distant_voter_votes_on_the_current_state(sim):
    hall, _ = await city(sim, names=())
    await sim.node("near", agents={name: Careful(name) for name in NAMES[:3]})
    await sim.node("far", agents=[far := Careful("west")])
    sim.link("far", "clerk", delay_s=(0.005, 0.03))
    for version in range(12):
        await propose(hall, CHARTER, Use(version=version), key=NORTH)
    assert len(far.asked) > 3
    assert [(version, enacted) for version, enacted in far.asked if version != enacted] == []


@simulated
async def test_a_voter_waits_for_an_uncosigned_decision_and_for_a_slow_method(sim):
    hall, _ = await city(sim, names=())
    voters = {name: Careful(name) for name in NAMES[:3]}
    voters["east"].enacting_s = 10.0
    await sim.node("voters", agents=voters)
    await sim.sleep(1)
    sim.freeze("w1")
    sim.freeze("w2")
    for version in range(2):
        await submit(hall, ballot(Use(version=version)))
        await sim.sleep(5)
    sim.thaw("w1")
    sim.thaw("w2")
    await sim.until(lambda: voters["north"].enacted == 1)
    assert [voter.asked for voter in voters.values()] == [[(0, 0), (1, 1)]] * 3


@simulated
async def test_a_voter_whose_clock_is_ahead_still_votes(sim):
    hall, _ = await city(sim, names=("north",))
    with pytest.MonkeyPatch.context() as patch:
        clock = Context.clock
        patch.setattr(Context, "clock", lambda ctx: clock(ctx) + (3600 if ctx.me == "north" else 0))
        assert (await propose(hall, CHARTER, Undo(), key=NORTH, deadline_s=60)).votes == {"north": True}


@simulated
async def test_a_clerk_appends_nothing_until_enough_witnesses_have_answered(sim):
    hall = await sim.node("hall", agents={"clerk": clerk(), "north": Member("north")})
    waiting = asyncio.create_task(propose(hall, CHARTER, Undo(), key=NORTH, id="a"))
    first, second, third, _ = witnesses().items()
    await sim.node("two", agents=dict([first, second]))
    await sim.sleep(60)
    assert (first[1].held(CHARTER.log.name), len(logged(sim, "until its witnesses answer"))) == (None, 1)
    await sim.node("third", agents=dict([third]))
    assert (await waiting).number == 0


@pytest.mark.parametrize("restarted", [False, True])
@pytest.mark.parametrize("length", [1, 2, 3])
def test_a_voter_stops_at_a_fork(length, restarted):
    """The clerk and the witnesses lose their data, and other members make `length` new decisions."""

    async def scenario(sim):
        hall = await sim.node("hall")
        await sim.node("old", agents={**witnesses(), "clerk": clerk()})
        node = await sim.node("north", agents=[north := Member("north")])
        for version in range(2):
            await propose(hall, CHARTER, Undo(version=version), key=NORTH)
        await sim.until(lambda: north.enacted == 1)
        root = north.enacted_root
        await sim.stop("old")
        sim.freeze("north")
        empty = witnesses(lambda name: InBucket(f"new-{name}"))
        await sim.node("new", agents={**empty, "clerk": Clerk(CHARTER, InBucket("new"), LOG), "east": Member("east")})
        for version in range(length):
            await propose(hall, CHARTER, Undo(version=10 + version), key=NORTH)
        await submit(hall, ballot(Use(version=50)))
        if restarted:
            sim.crash("north")
            north = Member("north")
            north.enacted, north.enacted_root = 1, root
            node = await sim.node("again", agents=[north])
        else:
            sim.thaw("north")
        await sim.sleep(10)
        assert (north.enacted, north.enacted_root, 50 in north.asked) == (1, root, False)
        expected = "has lost records" if restarted and length == 1 else "has forked"
        assert [entry["level"] for entry in logged(sim, expected)] == ["error"]
        if expected == "has forked":
            assert "has forked" in node.not_ready
            replies = await CommandConnection(hall.transport, "ps", hall.subjects.realm).collect(
                "$SRV.STATS", PROBLEMS, timeout_s=1
            )
            (problem,) = [each for each in with_reports((), read_problems(replies), 0) if each.kind == "forked"]
            assert "has forked" in problem.title
            assert "original log" in problem.remedy
            await node.remove(problem.agent)
            assert not node.not_ready

    Simulation(seed=1).run(scenario)


@simulated
async def test_a_voter_with_a_restored_root_continues_its_own_history(sim):
    hall, members = await city(sim, names=("north",))
    await propose(hall, CHARTER, Undo(), key=NORTH)
    await sim.sleep(1)
    await sim.stop("north")
    again = Member("north")
    again.enacted, again.enacted_root = members["north"].enacted, members["north"].enacted_root
    await sim.node("again", agents=[again])
    await propose(hall, CHARTER, Undo(), key=NORTH)
    await sim.until(lambda: again.enacted_root.startswith("2:"))


@simulated
async def test_a_decision_that_cannot_be_decoded_does_not_stop_later_decisions(sim):
    hall = await sim.node("hall", agents=witnesses())
    broken = Ballot.create(CHARTER, "votetest.Use", b"\x0a\x05a", 1 << 62, b"", NORTH)
    await forge(hall, [(broken, NAMES), (ballot(Use(version=7)), NAMES)])
    await sim.node("clerk", agents=[clerk(), member := Member("north")])
    await sim.until(lambda: member.enacted == 1)
    assert member.seen == [(1, 7)]
    assert [(entry["level"], entry["number"]) for entry in logged(sim, "cannot be decoded")] == [("error", 0)]


def test_an_inclusion_proof_contains_the_root_of_the_earlier_leaves():
    leaves = [leaf_hash(bytes([number])) for number in range(20)]
    for size in range(1, len(leaves) + 1):
        for index in range(size):
            proof = [root_of(leaves[begin:end]) for begin, end in inclusion_ranges(index, size)]
            assert root_before(index, size, proof) == root_of(leaves[:index])
