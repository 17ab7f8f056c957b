"""What a singleton does with each verdict of replay protection."""

import pytest

from agentbus.errors import StorageFailed, Unauthorized
from agentbus.runtime._singletons._ordered_claims import PATIENCE_S, OrderedClaims
from agentbus.runtime._singletons._stream_position import Repetition
from tests.entities.journal import simulated

from .log import Log, feed


class Judge:
    """A guard whose verdicts the test gives. `passed` has those that reach the behavior."""

    def __init__(self):
        self.waiting, self.passed = [], []

    def claim(self, consumer, opened, job, then):
        self.waiting.append((job, then))

    def decide(self, error=None):
        job, then = self.waiting.pop(0)
        then(job, error)


async def claim_three_events(sim):
    log, judge = await Log.of(sim), Judge()
    feed(reader := log.reader(), 1, 2, 3)
    await log.delivered()
    claims = OrderedClaims(judge, reader)
    for job in log.jobs:
        claims.claim("a", None, job, lambda job, error: judge.passed.append((job.sequence, error)))
    return reader, judge


@simulated
async def test_a_restored_checkpoint_repeats_its_own_events_but_no_copies(sim):
    reader, judge = await claim_three_events(sim)
    reader.repetition, refusal = Repetition(until=2, refused=(1,)), Unauthorized("seen before")
    for _ in range(3):
        judge.decide(refusal)
    assert judge.passed == [(1, refusal), (2, None), (3, refusal)]
    assert reader.repetition.refused == (1, 3)


@pytest.mark.parametrize("last_verdict", [None, StorageFailed("still no answer")])
@simulated
async def test_a_failed_claim_holds_back_later_events_for_a_limited_time(sim, last_verdict):
    _, judge = await claim_three_events(sim)
    for verdict in (StorageFailed("no answer"), None, None):
        judge.decide(verdict)
    await sim.sleep(PATIENCE_S + 1)
    assert judge.passed == []
    judge.decide(last_verdict)
    assert judge.passed == [(1, last_verdict), (2, None), (3, None)]


@simulated
async def test_a_stopped_reader_passes_on_no_verdict(sim):
    reader, judge = await claim_three_events(sim)
    reader.stop()
    judge.decide()
    assert judge.passed == []


@simulated
async def test_a_stopped_reader_repeats_no_claim(sim):
    reader, judge = await claim_three_events(sim)
    judge.decide(StorageFailed("no answer"))
    reader.stop()
    await sim.sleep(1)
    assert [job.sequence for job, _ in judge.waiting] == [2, 3]
