"""A proposal with a chosen id is decided once, and an unanswered proposal is reported as unknown."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from agentbus import Agent, rpc
from agentbus.errors import ConfigurationError, DeadlineExceeded, NoResponders, Unauthorized
from agentbus.testing import Simulation
from agentbus.votes import ProposalOutcome, Voter, enacts, outcome_of, propose
from agentbus.votes._ballots import Ballot, nonce_for
from agentbus.votes._codec import NOT_ACCEPTED, ClerkReply, ClerkRequest, ProposalWithVotes
from tests.votes.city import CHARTER, KEYS, WITHOUT_WEST, Undo, Use, cast, city, clerk, only_open
from tests.votes.test_voting import NORTH, final_refusal, simulated


@simulated
async def test_an_id_is_decided_once_across_restarts_and_charters(sim):
    hall, members = await city(sim)

    async def pay(charter=CHARTER, key=NORTH):
        return await propose(hall, charter, Use(version=7), key=key, id="pay/ü 1")

    first, twin = await asyncio.gather(pay(), pay())
    assert (first, first.number, first.chosen_id) == (twin, 0, "pay/ü 1")
    for _ in range(2):
        assert (await propose(hall, CHARTER, WITHOUT_WEST, key=NORTH, id="amend")).number == 1
    await sim.restart("clerk")
    for charter in (CHARTER, WITHOUT_WEST):
        assert await pay(charter) == first
        assert await outcome_of(hall, charter, Use, key=NORTH, id="pay/ü 1") == ProposalOutcome("accepted", first)
    for other in (Use(version=8), Undo(version=7)):
        with final_refusal("id used", "Use a new id"):
            await propose(hall, WITHOUT_WEST, other, key=NORTH, id="pay/ü 1")
    assert (await pay(WITHOUT_WEST, KEYS["east"])).number == 2  # Each member has its own ids.
    await sim.sleep(1)
    assert members["south"].seen == [(0, 7), (2, 7)]

    await sim.stop("clerk")
    await sim.node("later", agents=[clerk(WITHOUT_WEST)])
    with final_refusal("clerk lacks charter", "first charter"):
        await pay(WITHOUT_WEST)


@simulated
async def test_an_id_stays_used_when_a_member_gets_a_new_key(sim):
    hall, _ = await city(sim)
    await propose(hall, CHARTER, Use(version=7), key=NORTH, id="pay")
    rotated = replace(CHARTER, members={**CHARTER.members, "north": KEYS["new"].public})
    await propose(hall, CHARTER, rotated, key=NORTH)
    await sim.restart("clerk")
    with final_refusal("earlier key"):
        await propose(hall, rotated, Use(version=7), key=KEYS["new"], id="pay")
    assert (await outcome_of(hall, rotated, Use, key=NORTH, id="pay")).decision.number == 0


@simulated
async def test_a_voter_with_a_new_key_and_a_removed_member_get_the_decisions_on_their_ids(sim):
    hall, _ = await city(sim)
    numbers = []

    class Proposing(Voter):
        @enacts(Use, replay=True)
        async def use(self, decision, ctx):
            numbers.append((await propose(ctx, self.charter, Undo(), key=self.key, id="after")).number)

    await propose(hall, CHARTER, Use(), key=NORTH)
    for name in ("north", "west"):
        await propose(hall, CHARTER, Undo(), key=KEYS[name], id="after")
    members = {"north": KEYS["new"].public, "east": KEYS["east"].public, "south": KEYS["south"].public}
    await propose(hall, CHARTER, changed := replace(CHARTER, members=members), key=NORTH)
    await sim.node("again", agents={name: Proposing(CHARTER, KEYS[name]) for name in ("new", "west")})
    await sim.sleep(5)
    assert sorted(numbers) == [1, 2]
    with pytest.raises(Unauthorized, match="not a member"):
        await propose(hall, changed, Undo(), key=KEYS["west"], id="another")


@simulated
async def test_an_id_that_was_not_accepted_stays_so(sim):
    hall, _ = await city(sim, names=())

    async def outcome():
        return await outcome_of(hall, CHARTER, Use, key=NORTH, id="a")

    assert await outcome() == ProposalOutcome("unknown")
    waiting = asyncio.create_task(propose(hall, CHARTER, Use(version=1), key=NORTH, id="a", deadline_s=20))
    await cast(hall, await only_open(hall), "east", yes=False)
    await sim.restart("clerk")
    assert await outcome() == ProposalOutcome("open")
    with final_refusal("id used", "other content"):
        await propose(hall, CHARTER, Use(version=2), key=NORTH, id="a")
    repeated = await propose(hall, CHARTER, Use(version=1), key=NORTH, id="a", deadline_s=3600)
    assert (repeated, repeated.reason) == (await waiting, "its deadline passed")
    await sim.stop("clerk")
    await sim.sleep(4000)  # A proposal without an id is forgotten after an hour.
    await sim.node("next", agents=[clerk()])
    await sim.sleep(5)
    assert await propose(hall, CHARTER, Use(version=1), key=NORTH, id="a") == repeated
    assert await outcome() == ProposalOutcome("not accepted", repeated)


@simulated
async def test_a_repeated_id_waits_for_the_first_deadline(sim):
    hall, _ = await city(sim, names=())
    first = asyncio.create_task(propose(hall, CHARTER, Use(), key=NORTH, id="a", deadline_s=60))
    await only_open(hall)
    repeated = await propose(hall, CHARTER, Use(), key=NORTH, id="a", deadline_s=1)
    assert (repeated, repeated.reason) == (await first, "its deadline passed")


@pytest.mark.parametrize("chosen", [None, "pay"])
def test_an_unanswered_submission_is_unknown(chosen):
    async def scenario(sim):
        hall, members = await city(sim)
        await propose(hall, CHARTER, Undo(), key=NORTH)
        sim.link("hall", "clerk", delay_s=(1.0, 1.0))
        waiting = asyncio.create_task(propose(hall, CHARTER, Use(version=5), key=NORTH, id=chosen))
        await sim.sleep(0.5)
        sim.link("hall", "clerk", loss=1.0)
        with pytest.raises(DeadlineExceeded, match="is unknown"):
            await waiting
        assert members["east"].seen == [(1, 5)]
        sim.link("hall", "clerk")
        repeated = await propose(hall, CHARTER, Use(version=5), key=NORTH, id=chosen)
        assert repeated.number == (1 if chosen else 2)

    Simulation(seed=1).run(scenario)


@simulated
async def test_bad_ids_and_a_missing_clerk_are_reported(sim):
    hall = await sim.node("hall")
    for bad in ("", "x" * 257, "a\n", "\ud800", 7, b"a"):
        with pytest.raises(ConfigurationError, match="id="):
            await propose(hall, CHARTER, Use(), key=NORTH, id=bad)
    with pytest.raises(NoResponders):
        await outcome_of(hall, CHARTER, Use, key=NORTH, id="a")


@simulated
async def test_a_clerk_cannot_answer_with_the_proposal_of_another_id(sim):
    other = Ballot.create(CHARTER, "votetest.Use", b"", 1 << 62, nonce_for("b"), NORTH).proposal

    class Dishonest(Agent):
        @rpc(ClerkRequest, ClerkReply)
        async def answer(self, request, ctx):
            return ClerkReply(state=NOT_ACCEPTED, proposals=[ProposalWithVotes(proposal=other)])

    hall = await sim.node("hall", agents=[Dishonest()])
    with pytest.raises(Unauthorized, match="other than 'a'"):
        await propose(hall, CHARTER, Use(), key=NORTH, id="a")
    other.nonce = nonce_for("a")
    with pytest.raises(Unauthorized, match="signature"):
        await propose(hall, CHARTER, Use(), key=NORTH, id="a")
