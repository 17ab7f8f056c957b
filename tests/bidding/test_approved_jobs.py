"""A job that needs an approval moves until the question is asked, and then stays with its winner."""

import asyncio
from collections import Counter
from math import inf

import pytest

from agentbus import AllFailed, Refused, lowest_bid
from agentbus.awards import lowest_bids
from agentbus.bidding._codec import JobRecall
from agentbus.security.approvals import Approvals
from tests.security.approvals.world import ANNA, say, waiting

from .farm import Chore, on_a_farm


async def hire(farm, name, cost=1.0, **options):
    return await farm.add(name, cost, approval="chores", others={f"{name}-desk": Approvals([ANNA.public])}, **options)


async def questions(farm):
    """Return the open questions, by the number of their job. Check that no job has two of them."""
    found = await waiting(farm.buyer)
    by_job = {Chore.FromString(call.payload).number: (desk, call) for desk, call in found}
    assert len(by_job) == len(found)
    return by_job


async def approve(farm, asked):
    replies = await asyncio.gather(*(say(farm.buyer, desk, call) for desk, call in asked))
    assert not any(reply.error for reply in replies)


def count_questions(monkeypatch):
    """Return a list that receives the agent of each question, even if the question is withdrawn at once."""
    agents, ask = [], Approvals.ask_approval

    def record(desk, question, settle):
        agents.append(question.agent)
        return ask(desk, question, settle)

    monkeypatch.setattr(Approvals, "ask_approval", record)
    return agents


@pytest.mark.extended
@pytest.mark.parametrize(
    ("count", "delay_s", "weight"),
    [(9, 0, 0), (9, 0, 1), (30, 0.01, 0), pytest.param(300, 0.01, 0, marks=pytest.mark.slow)],
)
@on_a_farm
async def test_burst_is_shared_and_each_job_is_asked_for_once(farm, monkeypatch, count, delay_s, weight):
    asked = count_questions(monkeypatch)
    for name in "abc":
        await hire(farm, name, weight=weight)
    farm.sim.link(delay_s=(delay_s, delay_s))
    jobs = farm.batch(count)
    await farm.sim.sleep(5)
    assert (len(asked), farm.runs) == (count, [])
    while not jobs.done():
        await approve(farm, (await questions(farm)).values())
    assert farm.shares() == Counter(asked)
    assert max(farm.shares().values()) <= 1.15 * count / 3 + 1
    assert not any(deal.failures for deal in await jobs)


@on_a_farm
async def test_burst_of_several_buyers_is_shared(farm, monkeypatch):
    asked = count_questions(monkeypatch)
    for name in "abc":
        await hire(farm, name)
    buyers = [await farm.sim.node(f"buyer{number}") for number in range(5)]
    offers = (buyers[each % 5].delegate(Chore(number=each), Chore, deadline_s=60, patience_s=inf) for each in range(30))
    jobs = asyncio.gather(*offers)
    await farm.sim.sleep(2)
    await approve(farm, (await questions(farm)).values())
    await jobs
    assert farm.shares() == Counter(asked) == pytest.approx({"a": 10, "b": 10, "c": 10}, abs=2)


@on_a_farm
async def test_job_that_may_miss_its_deadline_does_not_yield_to_an_unapproved_job(farm):
    await hire(farm, "a", takes_s=10)
    first = farm.offer(0)
    await farm.sim.sleep(1)
    await approve(farm, (await questions(farm)).values())
    await first
    hurried, unapproved = farm.offer(1, size=0.1, deadline_s=5), farm.offer(2, deadline_s=20)
    await farm.sim.sleep(1)
    await approve(farm, [(await questions(farm))[1]])
    await hurried
    unapproved.cancel()
    assert farm.runs == [("a", 0), ("a", 1)]


@on_a_farm
async def test_job_that_its_winner_cannot_do_any_more_is_passed_on_before_its_question(farm, monkeypatch):
    asked = count_questions(monkeypatch)
    await hire(farm, "a", lambda job: None if farm.sim.now() > full_s else 1.0)
    await hire(farm, "b", 20.0)
    full_s = farm.sim.now() + 0.7
    jobs = farm.batch(2)
    await farm.sim.sleep(2)
    await approve(farm, (await questions(farm)).values())
    await jobs
    assert asked == ["a", "b"]


@on_a_farm
async def test_next_job_is_asked_for_as_soon_as_a_handler_is_free(farm, monkeypatch):
    asked = count_questions(monkeypatch)
    await hire(farm, "a")
    first = farm.offer(0)
    await farm.sim.sleep(1)
    second = farm.offer(1)
    await farm.sim.sleep(0.1)
    assert len(asked) == 1
    first.cancel()
    await farm.sim.sleep(0.1)
    assert len(asked) == 2
    second.cancel()


@on_a_farm
async def test_burst_is_shared_by_cost_although_no_handler_runs(farm):
    for name, cost in (("cheap", 1.0), ("dear", 4.0), ("dearest", 50.0)):
        await hire(farm, name, cost)
    jobs = farm.batch(20)
    await farm.sim.sleep(2)
    await approve(farm, (await questions(farm)).values())
    await jobs
    assert farm.shares() == pytest.approx({"cheap": 16, "dear": 4}, abs=1)


@on_a_farm
async def test_added_worker_gets_the_new_jobs_but_no_job_that_was_asked_for(farm, monkeypatch):
    asked = count_questions(monkeypatch)
    await hire(farm, "first", takes_s=10)
    jobs = [farm.offer(number) for number in range(6)]
    await farm.sim.sleep(2)
    open_questions = await questions(farm)
    await approve(farm, [open_questions[number] for number in range(3)])
    await hire(farm, "added")
    await farm.sim.sleep(5)
    for number in range(6, 10):
        jobs.append(farm.offer(number))
        await farm.sim.sleep(0.1)
    await farm.sim.sleep(1)
    await approve(farm, (await questions(farm)).values())
    await asyncio.gather(*jobs)
    assert farm.shares() == Counter(asked)
    assert {number for name, number in farm.runs if name == "first"} >= set(range(6))
    assert farm.shares()["added"] >= 3


@pytest.mark.parametrize("is_approved", [False, True])
@on_a_farm
async def test_recall_that_arrives_after_the_question_is_ignored(farm, monkeypatch, is_approved):
    asked = count_questions(monkeypatch)
    node = await hire(farm, "a", takes_s=10)
    jobs = farm.batch(2)
    await farm.sim.sleep(2)
    if is_approved:
        await approve(farm, (await questions(farm)).values())
    for call in range(10):
        farm.buyer.port.put(f"default.in.a.{node.epoch:x}", JobRecall(call=call, agent="a"), 0, "")
    await farm.sim.sleep(2)
    await approve(farm, (await questions(farm)).values())
    await jobs
    assert asked == ["a", "a"]
    assert [line for line in farm.sim.logs if line["level"] == "error"] == []


@on_a_farm
async def test_open_question_blocks_no_other_job_and_a_refused_job_never_runs(farm):
    await hire(farm, "a")
    jobs = [farm.offer(number) for number in range(3)]
    await farm.sim.sleep(1.1)
    asked = await questions(farm)
    await approve(farm, [asked[2]])
    assert (await jobs[2]).waited_s == pytest.approx(1.3, abs=0.1)
    await say(farm.buyer, *asked[1], approved=False)
    with pytest.raises(AllFailed) as raised:
        await jobs[1]
    assert isinstance(raised.value.failures["a"], Refused)
    jobs[0].cancel()
    await farm.sim.sleep(1)
    assert (await questions(farm), farm.runs) == ({}, [("a", 2)])


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"sample": 2}, {"award": lowest_bids(2)}], ids=["one", "sample", "two"])
@on_a_farm
async def test_rejected_job_goes_to_no_other_bidder(farm, monkeypatch, options):
    asked = count_questions(monkeypatch)
    for name in "abc":
        await hire(farm, name)
    job = farm.offer(0, **options)
    await farm.sim.sleep(2)
    asked_before = len(asked)
    await say(farm.buyer, *(await waiting(farm.buyer))[0], approved=False)
    with pytest.raises(AllFailed, match="says no") as raised:
        await job
    assert not raised.value.retryable
    await farm.sim.sleep(2)
    assert (len(asked), await waiting(farm.buyer), farm.runs) == (asked_before, [], [])


@on_a_farm
async def test_job_that_is_cancelled_before_its_question_is_not_asked_for(farm, monkeypatch):
    asked = count_questions(monkeypatch)
    await hire(farm, "a")
    first = farm.offer(0)
    await farm.sim.sleep(1)
    second = farm.offer(1)
    await farm.sim.sleep(0.1)
    second.cancel()
    await farm.sim.sleep(2)
    await approve(farm, (await questions(farm)).values())
    await first
    assert asked == ["a"]


@pytest.mark.parametrize("later_cost", [None, 100.0])
@on_a_farm
async def test_approved_job_stays_although_its_cost_has_changed(farm, monkeypatch, later_cost):
    asked = count_questions(monkeypatch)
    await hire(farm, "a", lambda job: later_cost if farm.runs else 1.0)
    await hire(farm, "b", 20.0)
    jobs = farm.batch(3)
    await farm.sim.sleep(2)
    await approve(farm, (await questions(farm)).values())
    await jobs
    assert (farm.shares(), asked) == ({"a": 3}, ["a"] * 3)


@on_a_farm
async def test_stopping_winner_returns_a_job_without_asking_for_it(farm, monkeypatch):
    asked = count_questions(monkeypatch)
    node = await hire(farm, "a", takes_s=3)
    await hire(farm, "b", 20.0)
    first = farm.offer(0)
    await farm.sim.sleep(1)
    await approve(farm, (await questions(farm)).values())
    second = farm.offer(1)
    await farm.sim.sleep(0.1)
    await node.stop()
    await farm.sim.sleep(2)
    await approve(farm, (await questions(farm)).values())
    await asyncio.gather(first, second)
    assert (farm.runs, asked) == ([("a", 0), ("b", 1)], ["a", "b"])


@pytest.mark.parametrize("end", ["stop", "crash"])
@on_a_farm
async def test_job_outlives_three_winners_that_end_while_its_question_is_open(farm, end):
    nodes = {name: await hire(farm, name, cost) for cost, name in enumerate("abcd", start=1)}
    job = farm.offer()
    for name in "abc":
        await farm.sim.sleep(10)
        assert (await questions(farm))[0][1].agent == name
        if end == "stop":
            await nodes[name].stop()
        else:
            farm.sim.crash(name)
    await farm.sim.sleep(10)
    await approve(farm, (await questions(farm)).values())
    await job
    assert farm.runs == [("d", 0)]


@on_a_farm
async def test_burst_of_streaming_jobs_is_shared(farm):
    for name in "ab":
        await hire(farm, name, streams=True)

    async def read(number):
        options = {"award": lowest_bid(), "deadline_s": 60, "patience_s": 50}
        async with farm.buyer.stream(Chore(number=number), Chore, **options) as chunks:
            return [chunk.number async for chunk in chunks]

    jobs = asyncio.gather(*map(read, range(4)))
    await farm.sim.sleep(2)
    await approve(farm, (await questions(farm)).values())
    assert await jobs == [[0], [1], [2], [3]]
    assert farm.shares() == {"a": 2, "b": 2}
