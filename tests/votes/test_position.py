"""User code sees only what its voter has enacted, and a starting voter holds back its other behaviors."""

import asyncio
from dataclasses import replace

import pytest

from agentbus import Message, Supervision, every, on, rpc
from agentbus.errors import Busy, ConfigurationError
from agentbus.votes import Charter, CharterDiff, enacts, propose, votes
from tests.votes.city import CHARTER, KEYS, NAMES, WITHOUT_WEST, Member, Undo, Use, ballot, city, clerk, witnesses
from tests.votes.restarts import history
from tests.votes.test_voting import NORTH, forge, simulated


class Visit(Message, package="votetest"):
    admitted: bool = False


class Parcel(Message, package="votetest"):
    pass


class Guard(Member):
    """Records whether each of its behaviors takes west for a member."""

    pause_s = 1

    def __init__(self, name="north"):
        super().__init__(name)
        self.views = set()

    def look(self, where):
        self.views.add((where, admitted := "west" in self.charter.members))
        return admitted

    @enacts(Use, replay=True)
    async def use(self, decision, ctx):
        await asyncio.sleep(self.pause_s)
        self.look(decision.number)

    @enacts(Charter, replay=True)
    async def adopt(self, decision, ctx):
        self.look(decision.number)

    @rpc(Visit, Visit)
    async def door(self, request, ctx):
        return Visit(admitted=self.look("request"))

    @on(Visit)
    async def bell(self, event, ctx):
        self.look("event")

    @on(Parcel, durable="parcels", max_deliver=1)
    async def parcel(self, event, ctx):
        self.look("durable event")

    @every(1, immediately=True)
    async def patrol(self, ctx):
        self.look("timer")


class OnlyGuard(Guard):
    singleton = True


async def after_removal(sim):
    """Return a node with the witnesses, and the store and files of a log in which decision 1 removes west."""
    hall = await sim.node("hall", agents=witnesses())
    ballots = [ballot(Use()), ballot(WITHOUT_WEST), ballot(Use(), charter=WITHOUT_WEST)]
    return hall, *await forge(hall, [(each, NAMES[:3]) for each in ballots])


async def admits(hall):
    return (await hall.request(Visit(), Visit, to="guard")).admitted


async def check_behaviors_wait(sim, guard):
    hall, *_ = await after_removal(sim)
    guard.pause_s = 20
    node = await sim.node("north", agents={"guard": guard, "clerk": clerk()})
    assert node.not_ready == "the agent 'guard' has not enacted its log of decisions yet"
    assert node.cells["guard"].statistics().state == "starting"
    await hall.publish(Visit())
    await hall.publish(Parcel(), durable=True)
    assert not await admits(hall)
    assert not node.not_ready
    await sim.sleep(2)
    assert guard.views == {(0, True), *((each, False) for each in (1, 2, "request", "event", "durable event", "timer"))}


@simulated
async def test_behaviors_wait_until_the_log_is_enacted(sim):
    await check_behaviors_wait(sim, Guard())


@simulated
async def test_behaviors_of_a_singleton_wait_too(sim):
    await check_behaviors_wait(sim, OnlyGuard())


@simulated
async def test_behaviors_wait_again_after_a_supervised_restart(sim):
    class Fragile(Guard):
        supervision = Supervision(on_failure="restart")

        @on(Undo)
        async def crash(self, event, ctx):
            raise OSError

    hall, *_ = await after_removal(sim)
    node = await sim.node("north", agents={"clerk": clerk(), "guard": Fragile()})
    assert not await admits(hall)
    await hall.publish(Undo())
    await sim.until(lambda: node.not_ready)
    assert not await admits(hall)


@simulated
async def test_requests_fail_only_while_a_starting_voter_cannot_read_the_log(sim):
    hall, store, files = await after_removal(sim)
    await store.remove([files[1][0]])
    node = await sim.node("north", agents={"guard": Guard()})
    with pytest.raises(Busy, match=r"cannot read its log.*no clerk") as raised:
        await admits(hall)
    assert raised.value.retryable
    await hall.add(clerk())
    await sim.sleep(3)
    with pytest.raises(Busy, match=r"cannot read its log.*missing"):
        await admits(hall)
    await store.close()
    await store.open(hall)
    await store.write(files)
    await sim.until(lambda: not node.not_ready)
    await hall.remove("clerk")
    await sim.sleep(10)
    assert not await admits(hall)


@simulated
async def test_requests_fail_while_an_enacts_method_keeps_failing(sim):
    hall, *_ = await after_removal(sim)
    guard = Guard()
    guard.pause_s = "not a number"
    node = await sim.node("north", agents={"clerk": clerk(), "guard": guard})
    with pytest.raises(Busy, match="'use' keeps failing"):
        await admits(hall)
    guard.pause_s = 0
    await sim.until(lambda: not node.not_ready)
    assert not await admits(hall)


@simulated
async def test_saved_position_advances_the_charter_and_must_be_in_the_log(sim):
    hall, *_ = await after_removal(sim)
    resumed, ahead = Guard(), Guard()
    resumed.enacted, ahead.enacted = 2, 3
    await sim.node("north", agents={"clerk": clerk(), "guard": resumed, "ahead": ahead})
    assert not await admits(hall)
    await sim.sleep(1)
    assert resumed.views == {("request", False), ("timer", False)}
    with pytest.raises(Busy, match="3 of 4 records"):
        await hall.request(Visit(), Visit, to="ahead")


@simulated
async def test_starting_voter_proposes_and_votes_although_its_charter_was_replaced(sim):
    class Regretting(Guard):
        @enacts(Use, replay=True)
        async def use(self, decision, ctx):
            undone = await propose(ctx, self.charter, Undo(), key=self.key, id=f"undo-{decision.number}")
            self.seen.append(undone.number)

    hall, *_ = await after_removal(sim)
    await sim.node("north", agents={"clerk": clerk(), "guard": (guard := Regretting())})
    assert not await admits(hall)
    assert guard.seen == [3, 4]


@simulated
async def test_enacts_method_cannot_undo_a_later_charter_or_propose_for_a_former_member(sim):
    class Amending(Member):
        @enacts(Use, replay=True)
        async def use(self, decision, ctx):
            for chosen in (None, "weights") if decision.number == 0 else ():
                amended = replace(self.charter, weights={"north": 2})
                self.seen.append((await propose(ctx, self.charter, amended, key=self.key, id=chosen)).reason)

    hall, *_ = await after_removal(sim)
    north, west = Amending("north"), Amending("west")
    node = await sim.node("both", agents={"clerk": clerk(), "north": north, "west": west})
    await sim.until(lambda: not node.not_ready)
    assert (north.seen, west.seen) == (["the charter was replaced"] * 2, ["the proposer is not a member"] * 2)
    assert (await propose(hall, WITHOUT_WEST, Undo(), key=NORTH)).number == 3


@simulated
async def test_vote_on_a_charter_waits_until_the_voter_has_the_charter_in_force(sim):
    class Waiting(Member):
        @enacts(Use, replay=True)
        async def use(self, decision, ctx):
            await propose(ctx, self.charter, Undo(version=200), key=self.key, deadline_s=10)

        @votes(Charter)
        async def amend(self, proposal, ctx):
            self.seen.append(list(self.charter.diff(proposal).added))

    hall, *_ = await after_removal(sim)
    await sim.node("north", agents=[clerk(), voter := Waiting("north")])
    assert not await propose(hall, WITHOUT_WEST, CHARTER, key=NORTH, deadline_s=15)
    assert voter.seen == [["west"]]


@simulated
async def test_stop_finishes_the_running_enactment_within_its_limit_and_starts_no_other(sim):
    hall, *_ = await after_removal(sim)
    await hall.add(clerk())
    quick, hanging = Guard(), Guard()
    quick.pause_s, hanging.pause_s = 3, 1000
    node = await sim.node("north", agents={"quick": quick, "hanging": hanging})
    await sim.sleep(1)
    await node.stop()
    assert (quick.enacted, quick.views, quick.charter) == (0, {(0, True)}, CHARTER)
    assert (hanging.enacted, hanging.views) == (-1, set())


@simulated
async def test_slow_running_voter_enacts_under_the_charter_of_the_decision(sim):
    hall, _ = await city(sim, NAMES[1:])
    await hall.add(guard := Guard(), name="guard")
    assert await admits(hall)
    assert await propose(hall, CHARTER, Use(), key=NORTH)
    assert await propose(hall, CHARTER, WITHOUT_WEST, key=NORTH)
    await sim.until(lambda: guard.enacted == 1)
    assert {(0, True), (1, False)} <= guard.views


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_voters_end_with_one_state(seed):
    assert history(seed) == (False, 0)


WEST, NEW = KEYS["west"].public, KEYS["new"].public


@pytest.mark.parametrize(
    ("changes", "expected", "text"),
    [
        ({}, {}, "changes nothing"),
        ({"members": WITHOUT_WEST.members}, {"added": {"new": NEW}, "removed": {"west": WEST}}, "removes 'west'; adds"),
        ({"members": {**CHARTER.members, "west": NEW}}, {"keys": {"west": (WEST, NEW)}}, "replaces the key of 'west'"),
        ({"weights": {"north": 3}}, {"weights": {"north": (1, 3)}}, "weight of 'north' from 1 to 3"),
        (
            {"members": {**CHARTER.members, "new": NEW}, "weights": {"new": 9}},
            {"added": {"new": NEW}, "weights": {"new": (0, 9)}},
            "weight of 'new' from 0 to 9",
        ),
        ({"needed": 1}, {"needed": (3, 1)}, "threshold from 3 to 1"),
        (
            {"needed_for": {"a.B": 2}},
            {"needed_for": {"a.B": (None, 2), "votetest.Undo": (1, None)}},
            "votetest.Undo from 1 to the general threshold",
        ),
    ],
)
def test_diff_lists_every_change(changes, expected, text):
    diff = CHARTER.diff(replace(CHARTER, **changes))
    assert (diff, bool(diff)) == (CharterDiff(**expected), bool(changes))
    assert text in str(diff)


def test_diff_refuses_a_charter_of_another_group():
    with pytest.raises(ConfigurationError, match="must keep the name"):
        CHARTER.diff(replace(CHARTER, name="town"))
