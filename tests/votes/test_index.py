"""A clerk does not verify its whole log again when it starts or takes over."""

from unittest.mock import patch

import pytest

from agentbus.errors import Unauthorized
from agentbus.ledger import InBucket, Log
from agentbus.storage import Bucket
from agentbus.votes import _decisions, propose
from agentbus.votes._ballots import Ballot, nonce_for
from agentbus.votes._decision_index import DecisionIndex
from tests.votes.city import CHARTER, LOG, NAMES, WITHOUT_WEST, Member, Undo, ballot, cast, clerk, submit, witnesses
from tests.votes.test_voting import NORTH, forge, simulated

pytestmark = pytest.mark.slow
SIZE = 260


async def long_log(sim):
    """Start a clerk on a log with a chosen id, a new charter, an invalid record and further decisions."""
    hall = await sim.node("hall", agents=witnesses())
    chosen = Ballot.create(CHARTER, "votetest.Undo", b"", 1 << 62, nonce_for("first"), NORTH)
    later = [(ballot(Undo(version=n), charter=WITHOUT_WEST), ["east"]) for n in range(3, SIZE)]
    await forge(hall, [(chosen, ["east"]), (ballot(WITHOUT_WEST), NAMES), b"invalid", *later])
    active = await sim.node("active", agents=[clerk()])
    await sim.sleep(3)
    return hall, active


async def verifications(hall, step):
    """Return how many records the next clerk verifies after a step, and check that it knows the whole log."""
    with patch.object(_decisions, "accepted_in", wraps=_decisions.accepted_in) as spy:
        await step
        await submit(hall, ballot(Undo(version=3), charter=WITHOUT_WEST))
    assert (await propose(hall, WITHOUT_WEST, Undo(), key=NORTH, id="first")).number == 0
    with pytest.raises(Unauthorized, match="another charter"):
        await propose(hall, CHARTER, Undo(), key=NORTH)
    return spy.call_count


@simulated
async def test_restarted_clerk_uses_the_index_and_repairs_a_changed_one(sim):
    hall, active = await long_log(sim)
    await active.stop()
    assert await verifications(hall, hall.add(clerk())) == 1 + SIZE - 256
    await hall.remove("clerk")
    bucket = await Bucket.open(hall, "decisions")
    [segment] = await bucket.entries("*.index.pb")
    await bucket.put(segment.key, segment.value.replace(b"first", b"other"))
    assert await verifications(hall, hall.add(clerk())) == SIZE
    await sim.sleep(1)
    assert (await bucket.get(segment.key)).value == segment.value


@simulated
async def test_standby_has_verified_the_log_before_it_takes_over(sim):
    hall, active = await long_log(sim)
    await sim.node("standby", agents=[clerk()])
    await sim.sleep(3)
    await cast(hall, await submit(hall, ballot(Undo(), charter=WITHOUT_WEST)), "east")
    await sim.sleep(3)
    assert await verifications(hall, active.abort()) == 0
    await hall.add(Member("north"))
    assert (await propose(hall, WITHOUT_WEST, Undo(), key=NORTH)).number == SIZE + 1
    await sim.sleep(30)  # The aborted clerk gives up releasing its lease.


@simulated
async def test_index_starts_over_if_the_store_has_another_history(sim):
    hall = await sim.node("hall")
    index = DecisionIndex(CHARTER, LOG)
    for number, (records, kept) in enumerate([(b"a", 0), (b"a b", 1), (b"a c d", 0), (b"a", 0)]):
        await (store := InBucket(f"log{number}")).open(hall)
        await (log := Log(store, LOG)).open()
        await log.append(records.split())
        await index.read(log)
        assert (index.sequence.size, index.records) == (kept, records.split())
        await index.verify(store)
