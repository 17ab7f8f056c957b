"""The view of jobs. tests/interop/check_dashboard.py tests its page."""

from __future__ import annotations

import asyncio
import json
from itertools import count

import pytest
import structlog

from agentbus import Node, cooperative
from agentbus.awards import lowest_bids
from agentbus.bidding._decision_history import RECENT_JOBS, DecisionHistory
from agentbus.demos._temporary_realm import secured
from agentbus.monitoring._dashboard import _jobs_view
from agentbus.monitoring._dashboard._job_index import MAX_FAILURES, MAX_TYPES, JobIndex
from agentbus.monitoring._dashboard._network import NetworkFacts
from agentbus.security import Identity
from agentbus.security.realm._permissions import Layout
from agentbus.testing import Simulation
from tests.bidding.cabs import Cab, Ride, Trip

from .couriers import BROKEN_KM, courier, couriers, offer
from .test_dashboard import opened, view


def simulated(scenario):
    """Make a test from a scenario, which receives a function that starts a node with some agents."""

    def test():
        numbers = count()
        Simulation(seed=1).run(lambda sim: scenario(lambda agents: sim.node(f"n{next(numbers)}", agents=agents)))

    return test


async def first_type(node):
    return (await _jobs_view.JobsView(NetworkFacts(node, None)).render(""))["types"][0]


def column(shown, key):
    return {row["name"]: row[key] for row in shown["bidders"]}


def decision(number, what, **facts):
    return {"job": f"buyer:1:{number}", "at_us": number, "node": "n", "agent": "buyer", "what": what, "facts": facts}


@simulated
async def test_jobs_show_prices_policies_shares_and_failures(start):
    await start(couriers())
    buyer = await start({})
    for km in (1, 500, 9):
        await offer(buyer, km)
    await offer(buyer, 1, award=lowest_bids(2))
    shown = await first_type(buyer)
    assert [len(job["awards"]) for job in shown["jobs"]] == [1, 0, 1, 2]
    assert shown["jobs"][0]["awards"] == [("bike", 6)]
    assert column(shown, "share") == {"bike": 0.5, "scooter": 0.25, "truck": 0, "van": 0.25}
    assert column(shown, "policies")["scooter"] == ["hybrid 0.5"]
    assert [job["reason"].partition(":")[0] for job in shown["failures"]] == ["NoBids"]


@simulated
async def test_the_backlog_has_the_open_jobs_of_all_copies(start):
    for _ in range(2):
        await start({"bike": courier(cooperative, 1, 1)})
    buyer = await start({})
    jobs = asyncio.gather(*(offer(buyer, 1, held=True, deadline_s=20) for _ in range(5)))
    await asyncio.sleep(5)
    shown = await first_type(buyer)
    assert (column(shown, "backlog"), column(shown, "copies"), shown["jobs"]) == ({"bike": 5}, {"bike": 2}, [])
    await jobs
    await asyncio.sleep(5)
    shown = await first_type(buyer)
    assert (column(shown, "backlog"), len(shown["failures"])) == ({"bike": 0}, 5)


@simulated
async def test_jobs_show_how_long_they_waited(start):
    await start({"near": Cab(10)})
    buyer = await start({})
    await asyncio.gather(*(buyer.delegate(Ride(takes_s=2), Trip, deadline_s=30) for _ in range(3)))
    assert (await first_type(buyer))["waited_s"] == pytest.approx({"median": 2.5, "longest": 4.5}, abs=0.02)


@simulated
async def test_a_shared_job_counts_once_also_after_its_buyer_has_stopped(start):
    rank = await start({"near": Cab(10), "far": Cab(11)})
    buyers = [await start({}) for _ in range(4)]
    deals = await asyncio.gather(*(buyer.negotiate(Ride(takes_s=1), Trip, deadline_s=30) for buyer in buyers))
    winners = [deal.winners[0] for deal in deals]
    assert {winner.agent for winner in winners} == {"near", "far"}
    for unconfirmed in (0, 4):
        shown = await first_type(rank)
        assert sorted(job["awards"][0].agent for job in shown["jobs"]) == sorted(winner.agent for winner in winners)
        assert (shown["unconfirmed"], shown["failures"]) == (unconfirmed, [])
        await asyncio.gather(*(buyer.stop() for buyer in buyers))


def figures(shown):
    prices = sorted(price for job in shown["jobs"] for _, price in job["awards"])
    return prices, sum(not job["awards"] for job in shown["jobs"]), column(shown, "share")


@simulated
async def test_failed_attempts_are_no_wins_after_the_buyer_has_stopped(start):
    rank = await start({"bike": courier(cooperative, 1, 1), "van": courier(cooperative, 50, 1)})
    buyer = await start({})
    for km in (1, BROKEN_KM, 2, BROKEN_KM, 3):
        await offer(buyer, km)
    await asyncio.gather(*(offer(buyer, 9, held=True, deadline_s=2) for _ in range(2)))
    await asyncio.sleep(5)
    before = await first_type(rank)
    await buyer.stop()
    after = await first_type(rank)
    assert figures(after) == figures(before) == ([2, 3, 4], 4, {"bike": 1, "van": 0})
    assert (after["unconfirmed"], len(after["failures"])) == (7, 4)


@simulated
async def test_waits_are_known_after_the_buyer_has_stopped(start):
    rank = await start({"near": Cab(10)})
    buyer = await start({})
    await asyncio.gather(*(buyer.delegate(Ride(takes_s=2), Trip, deadline_s=30) for _ in range(3)))
    await buyer.stop()
    assert (await first_type(rank))["waited_s"] == pytest.approx({"median": 2.5, "longest": 4.5}, abs=0.02)


def test_a_job_that_another_bidder_finishes_is_no_failure():
    index, bidder = JobIndex(), decision(0, "bidder", type="a", behavior="b")
    failed, finished = (decision(1, what, behavior="b", price=2) for what in ("failed it", "finished it"))
    for decisions, awards in (([failed], []), ([failed, finished], [("buyer", 2)]), ([failed], [("buyer", 2)])):
        index.observe([bidder, *decisions])
        shown = index.types["a"].view()
        assert ([job["awards"] for job in shown["jobs"]], len(shown["failures"])) == ([awards], int(not awards))


def test_a_frequent_type_does_not_crowd_a_rare_type_out_of_the_overview():
    history = DecisionHistory(lambda: 1)
    log = structlog.wrap_logger(None, wrapper_class=structlog.make_filtering_bound_logger(40)).bind()
    for number in range(5000):
        history.note(log, ("buyer", 1, number), "buyer", "done", ("type",), ("frequent" if number else "rare",))
    assert [each.key[2] for each in history.overview()][::-1] == [0, *range(5000 - RECENT_JOBS, 5000)]


def test_the_index_is_bounded_and_keeps_failures_longer_than_other_jobs():
    index = JobIndex()
    index.observe([decision(number, "done", type=f"type{number}") for number in range(3 * MAX_TYPES)])
    index.observe([decision(number, "not done", type="a", reason="late") for number in range(50)])
    for first in range(50, 1000, 50):
        index.observe([decision(number, "done", type="a", winner=str(number)) for number in range(first, first + 100)])
    known = index.types["a"]
    assert (len(index.types), len(known.jobs), len(known.failures)) == (MAX_TYPES, RECENT_JOBS, MAX_FAILURES)
    assert {len(job.awards) for job in known.jobs.values()} == {1}


@pytest.mark.parametrize("fact", [None, [], "text", float("nan"), float("inf"), -1])
def test_malformed_facts_still_give_valid_json(fact):
    facts = dict.fromkeys(("price", "winner", "backlog", "policy", "behavior", "weight"), fact)
    index = JobIndex()
    index.observe([decision(1, what, type="a", **facts) for what in ("done", "done", "bidder", "bid")])
    assert len(json.loads(json.dumps(index.types["a"].view(), allow_nan=False))["jobs"]) == 1


@pytest.mark.slow
async def test_the_role_decides_whether_jobs_are_shown(tmp_path):
    async with secured(tmp_path, Layout(realm="shop")) as realm:
        identity = Identity.load(realm.identity("depot", list(couriers())))
        async with Node(identity=identity, agents=couriers()) as node:
            await offer(node, 1)
            for role in ("operator", "observer"):
                async with opened(tmp_path, identity=Identity.load(realm.identity(role, [], role=role))) as page:
                    [shown] = (await view(page, "jobs", lambda found: found["types"]))["types"]
                    assert (column(shown, "share")["bike"], column(shown, "backlog")["bike"]) == (1, 0)
            async with opened(tmp_path, identity=Identity.load(realm.identity("anna", ["a"], role="approver"))) as page:
                assert await view(page, "jobs") == {"types": [], "more": 0}
                assert "has no access" in (await page.get("/api/jobs")).json()["unseen"][0]
