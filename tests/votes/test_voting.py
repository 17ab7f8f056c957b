"""Proposals, votes and decisions in a simulated city, with restarts, failover and a dishonest clerk."""

from __future__ import annotations

import asyncio
from contextlib import contextmanager
from dataclasses import replace
from hashlib import sha256

import pytest

from agentbus.errors import (
    ConfigurationError,
    DeadlineExceeded,
    LedgerInvalid,
    NoResponders,
    PayloadTooLarge,
    Refused,
    Unauthorized,
)
from agentbus.ledger import InBucket, Kind, Log, Record
from agentbus.ledger._codec import write_record
from agentbus.ledger._log_store import ATTACHED, FencedBucket, attachment_path
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Simulation
from agentbus.votes import Charter, Clerk, enacts, propose, verified_decision, votes
from agentbus.votes._ballots import Ballot
from agentbus.votes._client import ClerkClient
from agentbus.votes._codec import RECORD_TYPE, ClerkRequest, DecisionProof, ProposalWithVotes
from agentbus.wire.v1.votes_pb2 import SignedProposal
from tests.votes.city import (
    CHARTER,
    KEYS,
    LOG,
    NAMES,
    WITHOUT_WEST,
    Member,
    Undo,
    Use,
    ballot,
    cast,
    city,
    clerk,
    only_open,
    submit,
    witnesses,
)
from tests.votes.twins import histories_of_twins

NORTH = KEYS["north"]


def simulated(scenario):
    def test():
        Simulation(seed=1).run(scenario)

    test.__name__ = scenario.__name__
    return test


def logged(sim, text):
    return [entry for entry in sim.logs if text in entry["event"]]


async def forge(node, entries, store=None):
    """Write a log as a dishonest clerk would. An entry is a proposal with its voters, or the bytes of a record."""
    store = store or InBucket("decisions")
    await store.open(node)
    log = Log(store, LOG)
    await log.open()
    files, records = [], []
    for entry in entries:
        if isinstance(entry, bytes):
            records.append(entry)
            continue
        proposed, names = entry
        signed = [proposed.vote(True, KEYS[name]) for name in names]
        content = ProposalWithVotes(proposal=proposed.proposal, votes=signed).SerializeToString()
        digest = sha256(content).digest()
        files.append((attachment_path(digest), content))
        record = Record(at_us=1, kind=Kind.DECIDED, agent="clerk", subject=ATTACHED, type=RECORD_TYPE)
        records.append(write_record(record, len(content), digest))
    await store.put(files)
    await log.append(records)
    return store, files


@pytest.mark.slow
@simulated
async def test_proposals_end_when_their_outcome_is_certain_or_at_their_deadline(sim):
    hall, members = await city(sim)
    waiting = asyncio.create_task(propose(hall, CHARTER, Use(version=200), key=NORTH, deadline_s=30))
    began = sim.now()
    first = await propose(hall, CHARTER, Use(version=7), key=NORTH)
    refused = await propose(hall, CHARTER, Use(version=100), key=NORTH)
    second = await propose(hall, CHARTER, Use(version=8), key=KEYS["west"])
    assert sim.now() - began < 2
    assert (first.accepted, first.number, first.value.version, first.proposer) == (True, 0, 7, "north")
    assert (refused.accepted, refused.number, refused.reason) == (False, -1, "members with a weight of 2 voted no")
    assert second.number == 1
    assert (await waiting).reason == "its deadline passed"
    assert 29.9 < sim.now() - began < 31
    assert all(member.seen == [(0, 7), (1, 8)] and member.enacted == 1 for member in members.values())
    assert members["north"].asked.count(200) == 1
    assert not [entry for entry in sim.logs if entry["level"] in ("warning", "error")]


@simulated
async def test_verified_decision_refuses_every_alteration(sim):
    hall, _ = await city(sim)
    await propose(hall, CHARTER, Use(version=6), key=NORTH)
    decision = await propose(hall, CHARTER, Use(version=7), key=NORTH)
    content = bytes(decision)
    assert verified_decision(content, CHARTER, Use) == decision
    assert list(decision.votes.values()) == [True] * 3
    proof = DecisionProof.FromString(content)
    proof.checkpoint = b"".join(proof.checkpoint.splitlines(keepends=True)[:7])  # The log and two witnesses.
    altered = [content[:at] + bytes([content[at] ^ 1]) + content[at + 1 :] for at in range(0, len(content), 3)]
    for wrong in (b"", content[:-1], proof.SerializeToString(), *altered):
        with pytest.raises(Unauthorized):
            verified_decision(wrong, CHARTER, Use)
    for charter, kind in ((CHARTER, Undo), (CHARTER, Charter), (replace(CHARTER, needed=2), Use)):
        with pytest.raises(Unauthorized):
            verified_decision(content, charter, kind)


@contextmanager
def final_refusal(reason, match=None):
    with pytest.raises(Refused, match=match) as raised:
        yield
    assert (raised.value.reason, raised.value.retryable) == (reason, False)


@simulated
async def test_a_refusal_that_passes_is_retryable_and_does_not_use_up_the_id(sim):
    hall, _ = await city(sim)

    async def pay(deadline_s=3600):
        return await propose(hall, CHARTER, Use(version=1), key=NORTH, id="pay", deadline_s=deadline_s)

    with pytest.raises(Refused) as expired:
        await pay(1e-9)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("agentbus.votes._ballot_box.MAX_OPEN", 1)
        await submit(hall, ballot(Use(version=200), hall.port.bus.clock_us() + 5_000_000))
        with pytest.raises(Refused) as crowded:
            await pay()
        await sim.sleep(6)
        assert (await pay()).number == 0
    refusals = [(each.value.reason, each.value.retryable) for each in (expired, crowded)]
    assert refusals == [("expired", True), ("too many", True)]
    with final_refusal("too large"):
        await submit(hall, ballot(SignedProposal(payload=bytes(300_000))))
    with final_refusal("bad request"):
        await ClerkClient(hall, CHARTER).ask(ClerkRequest())


@simulated
async def test_only_the_first_timely_vote_of_a_member_counts(sim):
    hall, _ = await city(sim, names=())
    proposed = await submit(hall, ballot(Use(version=1)))
    for _ in range(3):
        await cast(hall, proposed, "north")
    await cast(hall, proposed, "east", yes=False)
    with final_refusal("already voted", "first vote counts"):
        await cast(hall, proposed, "east")
    with final_refusal("no proposal"):
        await cast(hall, ballot(Use(version=2)), "east")
    with pytest.raises(Unauthorized, match="not a member"):
        await cast(hall, proposed, "new")
    await cast(hall, proposed, "south", yes=False)
    await sim.restart("clerk")
    await submit(hall, proposed)  # Submitting it again does not erase the no votes.
    with final_refusal("too late", "too late"):
        await cast(hall, proposed, "west")
    alone = await submit(hall, ballot(Undo(version=1)))
    for _ in range(2):  # A vote that has counted is not late if its sender repeats it.
        await cast(hall, alone, "east")
    with final_refusal("too late", "accepted as decision 0"):
        await cast(hall, alone, "west")
    short = await submit(hall, ballot(Undo(), hall.port.bus.clock_us() + 5_000_000))
    await sim.sleep(6)
    with final_refusal("too late", "deadline"):
        await cast(hall, short, "west")


@simulated
async def test_the_charter_sets_weights_and_thresholds(sim):
    hall, _ = await city(sim, names=("north",))
    assert (await propose(hall, CHARTER, Undo(), key=NORTH)).votes == {"north": True}
    heavy = replace(CHARTER, weights={"north": 3})
    change = asyncio.create_task(propose(hall, CHARTER, heavy, key=NORTH))
    proposed = await only_open(hall)
    await cast(hall, proposed, "east")
    await cast(hall, proposed, "west")
    assert (await change).value == heavy
    assert (await propose(hall, heavy, Use(version=1), key=NORTH)).votes == {"north": True}
    assert not await propose(hall, heavy, Use(version=100), key=NORTH, deadline_s=5)


@simulated
async def test_propose_refuses_bad_arguments(sim):
    hall = await sim.node("hall")
    with pytest.raises(Unauthorized, match="not a member"):
        await propose(hall, CHARTER, Use(), key=KEYS["new"])
    with pytest.raises(ConfigurationError, match="KeyPair"):
        await propose(hall, CHARTER, Use(), key=NORTH.public)
    for deadline_s in (0, float("nan"), float("inf"), 1.8e9):
        with pytest.raises(ConfigurationError, match="deadline_s"):
            await propose(hall, CHARTER, Use(), key=NORTH, deadline_s=deadline_s)
    with pytest.raises(ConfigurationError, match="must keep"):
        await propose(hall, CHARTER, replace(CHARTER, witnesses={"w1": CHARTER.witnesses["w1"]}), key=NORTH)
    with pytest.raises(PayloadTooLarge, match="content store"):
        await propose(hall, CHARTER, SignedProposal(payload=bytes(300_000)), key=NORTH)
    with pytest.raises(NoResponders, match="no clerk of 'city'"):
        await propose(hall, CHARTER, Use(), key=NORTH)


@simulated
async def test_a_new_charter_ends_open_proposals_and_changes_the_members(sim):
    hall, members = await city(sim)
    await propose(hall, CHARTER, Use(version=1), key=NORTH)
    waiting = asyncio.create_task(propose(hall, CHARTER, Use(version=200), key=NORTH))
    await only_open(hall)
    assert (await propose(hall, CHARTER, WITHOUT_WEST, key=NORTH)).number == 1
    assert (await waiting).reason == "the charter was replaced"
    await sim.restart("clerk")
    with pytest.raises(Unauthorized, match="another charter"):
        await propose(hall, CHARTER, Use(version=2), key=KEYS["west"])
    with pytest.raises(Unauthorized, match="not a member"):
        await cast(hall, await submit(hall, ballot(Use(version=201), charter=WITHOUT_WEST)), "west")
    await sim.stop("south")
    from_start, from_change = Member("new"), Member("new", WITHOUT_WEST)
    await sim.node("new", agents={"a": from_start, "b": from_change})
    assert set((await propose(hall, WITHOUT_WEST, Use(version=3), key=NORTH)).votes) == {"north", "east", "new"}
    await sim.sleep(1)
    assert from_start.seen == members["west"].seen == [(0, 1), (2, 3)]
    assert from_change.seen == [(2, 3)]
    assert members["west"].charter == WITHOUT_WEST
    assert 3 not in members["west"].asked


@pytest.mark.parametrize("failure", ["crash", "freeze", "stop", "restart", "broker"])
def test_open_proposals_and_votes_outlive_the_clerk(failure):
    async def scenario(sim):
        hall, members = await city(sim, names=("north",))
        await propose(hall, CHARTER, Undo(), key=NORTH)
        if failure != "restart":
            await sim.node("standby", agents=[clerk()])
        waiting = asyncio.create_task(propose(hall, CHARTER, Use(version=7), key=NORTH))
        proposed = await only_open(hall)
        await cast(hall, proposed, "east")
        await sim.sleep(1)
        began = sim.now()
        if failure in ("crash", "freeze"):
            getattr(sim, failure)("clerk")
        else:
            await (sim.restart("broker") if failure == "broker" else getattr(sim, failure)("clerk"))
        await cast(hall, proposed, "south")
        decision = await waiting
        assert sim.now() - began < 20
        assert (decision.number, set(decision.votes)) == (1, {"north", "east", "south"})
        if failure == "freeze":
            sim.thaw("clerk")
        assert (await propose(hall, CHARTER, Undo(), key=NORTH)).number == 2
        await sim.until(lambda: members["north"].enacted == 2)
        assert members["north"].seen == [(1, 7)]

    Simulation(seed=2).run(scenario)


@simulated
async def test_a_former_writer_of_a_bucket_is_fenced_off(sim):
    node = await sim.node("hall")
    old, new = (FencedBucket(InBucket("log")) for _ in range(2))
    await old.open(node.transport, "city")
    await old.write([("checkpoint", b"old")])
    await new.open(node.transport, "city")
    with pytest.raises(LedgerInvalid, match="taken over"):
        await old.write([("checkpoint", b"late")])
    with pytest.raises(LedgerInvalid, match="taken over"):
        await old.append(0, [b"late"])
    assert (await new.read("checkpoint"), await new.journal()) == (b"old", [])


@pytest.mark.slow
@simulated
async def test_one_witness_may_hang_but_two_stop_all_decisions(sim):
    hall, members = await city(sim)
    await propose(hall, CHARTER, Use(version=1), key=NORTH)
    sim.freeze("w1")
    began = sim.now()
    for version in (2, 3):
        await propose(hall, CHARTER, Use(version=version), key=NORTH)
    assert sim.now() - began < 0.25
    sim.freeze("w2")
    with pytest.raises(DeadlineExceeded, match="witnesses"):
        await propose(hall, CHARTER, Use(version=4), key=NORTH, deadline_s=5)
    assert members["east"].enacted == 2
    sim.thaw("w1")
    sim.thaw("w2")
    await sim.until(lambda: members["east"].enacted == 3)


@simulated
async def test_voters_skip_what_a_dishonest_clerk_has_logged(sim):
    hall = await sim.node("hall", agents=witnesses())
    good = (ballot(Use(version=1)), NAMES[:3])
    await forge(
        hall,
        [
            b"not a record",
            good,
            (good[0], NAMES[1:]),
            (ballot(Use(version=2)), ("north", "east", "east")),
            (ballot(Use(version=3)), ("north", "east", "new")),
            (ballot(Use(version=4), by="new"), NAMES),
            (ballot(Use(version=5), charter=WITHOUT_WEST), NAMES[:3]),
            (ballot(replace(CHARTER, name="town")), NAMES),
            (ballot(WITHOUT_WEST), NAMES),
            (ballot(Use(version=6)), NAMES),
            (ballot(Use(version=7), charter=WITHOUT_WEST), NAMES[:3]),
        ],
    )
    member = Member("north")
    await sim.node("clerk", agents=[clerk(), member])
    await sim.until(lambda: member.enacted == 10)
    assert member.seen == [(1, 1), (10, 7)]


@simulated
async def test_a_voter_waits_for_a_missing_attachment(sim):
    hall = await sim.node("hall", agents=witnesses())
    store, files = await forge(hall, [(ballot(Use(version=n)), NAMES) for n in range(3)])
    await store.remove([files[1][0]])
    member = Member("north")
    await sim.node("clerk", agents=[clerk(), member])
    await sim.sleep(30)
    assert member.seen == [(0, 0)]
    assert [(entry["level"], entry["number"]) for entry in logged(sim, "later decisions wait")] == [("error", 1)]
    await store.close()  # The clerk has fenced the log's earlier writer.
    await store.open(hall.transport, hall.subjects.realm)
    await store.write(files)
    assert (await propose(hall, CHARTER, Undo(), key=NORTH)).number == 3
    assert member.seen == [(0, 0), (1, 1), (2, 2)]


@pytest.mark.slow
@simulated
async def test_a_member_that_was_away_for_1000_decisions_catches_up(sim):
    hall = await sim.node("hall", agents=witnesses())
    await forge(hall, [(ballot(Undo(version=n)), ("east",)) for n in range(1000)])
    numbers = []

    class Away(Member):
        @enacts(Undo, replay=True)
        async def undo(self, decision, ctx):
            numbers.append(decision.number)

    await sim.node("clerk", agents=[clerk(), Away("north")])
    await propose(hall, CHARTER, Undo(), key=NORTH)
    await sim.until(lambda: len(numbers) > 1000)
    assert numbers == list(range(1001))


@simulated
async def test_a_voter_does_not_vote_on_unknown_fields(sim):
    hall, members = await city(sim)
    payload = Undo(version=5).SerializeToString() + b"\xf8\x01\x01"  # Field 31 is 1.
    await submit(hall, Ballot.create(CHARTER, "votetest.Undo", payload, 1 << 62, b"", NORTH))
    await sim.sleep(10)
    assert all(not member.asked and member.enacted == -1 for member in members.values())
    assert len(logged(sim, "no vote is cast")) == 4


@simulated
async def test_failed_methods_are_repeated_and_a_checkpoint_keeps_the_position(sim):
    calls, failures = [], ["vote", "enact"]

    class Careful(Member, CheckpointedAgent):
        @votes(Undo)
        async def opinion(self, proposal, ctx):
            if proposal.version == 200:
                await asyncio.Event().wait()
            if "vote" in failures:
                raise OSError(failures.pop(0))
            return True

        @enacts(Undo, replay=True)
        async def undo(self, decision, ctx):
            calls.append(decision.number)
            if failures:
                raise OSError(failures.pop())

        def snapshot(self):
            return str(self.enacted).encode()

        def restore(self, state):
            self.enacted = int(state)

    hall, _ = await city(sim, names=())
    await sim.node("north", agents=[Careful("north")])
    await submit(hall, ballot(Undo(version=200)))
    for _ in range(2):
        await propose(hall, CHARTER, Undo(), key=NORTH)
    await sim.sleep(5)
    await sim.restart("north")
    await propose(hall, CHARTER, Undo(), key=NORTH)
    await sim.sleep(5)
    assert calls == [0, 0, 1, 2]


@pytest.mark.parametrize("witnesses_away", [False, True])
def test_a_clerk_whose_store_lacks_decisions_signs_no_second_history(witnesses_away):
    async def scenario(sim):
        hall, members = await city(sim, names=("north",))
        await propose(hall, CHARTER, Undo(), key=NORTH)
        await sim.stop("clerk")
        away = list(CHARTER.witnesses) if witnesses_away else []
        for name in away:
            sim.freeze(name)
        await sim.node("empty", agents=[Clerk(CHARTER, InBucket("other"), LOG)])
        await sim.sleep(5)
        for name in away:
            sim.thaw(name)
        with pytest.raises(DeadlineExceeded, match="unknown" if away else "unknown.*newer backup"):
            await propose(hall, CHARTER, Undo(), key=NORTH, deadline_s=5)
        assert "has 0 records" in logged(sim, "has stopped working")[0]["error"]
        assert not logged(sim, "contradicts itself")
        await sim.stop("empty")
        await sim.node("complete", agents=[clerk()])
        assert (await propose(hall, CHARTER, Undo(), key=NORTH)).number == 1
        await sim.until(lambda: members["north"].enacted == 1)

    Simulation(seed=1).run(scenario)


@simulated
async def test_a_voter_enacts_a_long_backlog_before_it_votes(sim):
    class Slow(Member):
        @enacts(Use, replay=True)
        async def use(self, decision, ctx):
            await asyncio.sleep(1)
            self.seen.append(decision.number)

        @votes(Undo)
        async def opinion(self, proposal, ctx):
            return self.seen == list(range(6))

    hall = await sim.node("hall", agents=witnesses())
    await forge(hall, [(ballot(Use(version=n)), NAMES) for n in range(6)])
    await sim.node("clerk", agents=[clerk(), Slow("north")])
    assert await propose(hall, CHARTER, Undo(), key=NORTH, deadline_s=30)


@simulated
async def test_an_enacts_method_can_propose_and_can_await_a_cancelled_task(sim):
    outcomes = []

    class Busy(Member):
        @enacts(Use, replay=True)
        async def use(self, decision, ctx):
            if not outcomes:
                outcomes.append("cancelled")
                cancelled = asyncio.get_running_loop().create_future()
                cancelled.cancel()
                await cancelled
            outcomes.append((await propose(ctx, CHARTER, Undo(), key=NORTH, deadline_s=10)).number)

    hall = await sim.node("hall", agents=witnesses())
    await forge(hall, [(ballot(Use(version=1)), NAMES)])
    await sim.node("clerk", agents=[clerk(), Busy("north")])
    await sim.sleep(15)
    assert outcomes == ["cancelled", 1]


@simulated
async def test_a_voter_reports_unknown_fields_of_a_decision_and_a_position_in_another_log(sim):
    hall = await sim.node("hall", agents=witnesses())
    payload = Use(version=5).SerializeToString() + b"\xf8\x01\x01"  # Field 31 is 1.
    await forge(hall, [(Ballot.create(CHARTER, "votetest.Use", payload, 1 << 62, b"", NORTH), NAMES)])
    older, ahead = Member("north"), Member("east")
    ahead.enacted = 7
    await sim.node("clerk", agents={"clerk": clerk(), "older": older, "ahead": ahead})
    await sim.sleep(5)
    assert older.seen == []
    assert [entry["agent"] for entry in logged(sim, "cannot be enacted")] == ["older"]
    assert {entry["agent"] for entry in logged(sim, "ahead of the log")} == {"ahead"}


@simulated
async def test_the_clerk_refuses_a_type_whose_threshold_lacks_the_right_package(sim):
    charter = replace(CHARTER, needed=1, needed_for={"Use": 4, "other.Undo": 4, "other.Charter": 4})
    hall = await sim.node("hall", agents={**witnesses(), "clerk": clerk(charter), "north": Member("north", charter)})
    for value in (Use(), Undo()):
        with pytest.raises(Refused, match=f"needed_for names 'votetest.{type(value).__name__}'"):
            await propose(hall, charter, value, key=NORTH)
    corrected = replace(charter, needed_for={"votetest.Use": 1, "Use": 4})
    assert await propose(hall, charter, corrected, key=NORTH)
    assert await propose(hall, corrected, Use(), key=NORTH)


@pytest.mark.parametrize("seed", range(4))
def test_twins_of_the_clerk_and_a_witness_cannot_show_two_histories(seed):
    histories = histories_of_twins(seed)
    decided = {entry for history in histories for entry in history}
    assert decided
    assert len({number for number, _ in decided}) == len(decided)


@pytest.mark.slow
def test_the_twins_do_show_two_histories_if_half_of_the_witnesses_suffice(monkeypatch):
    monkeypatch.setattr(Charter, "quorum", 2)
    runs = ({entry for history in histories_of_twins(seed) for entry in history} for seed in range(10))
    assert any(len({number for number, _ in run}) < len(run) for run in runs)
