"""``agentbus load --jobs`` against real bidders."""

from __future__ import annotations

import re

import pytest

from agentbus import Agent, Node, Refused, cooperative
from harness.waiting import until
from tests.bidding.cabs import Cab, Tour, Trip
from tests.cli.commands import agentbus, finish, running

ONE_BY_ONE = ("--rate", "40", "--duration", "0.3", "--in-flight", "1")


class Guide(Agent):
    """Has a cost for each number of stops that it serves, and fails at three stops."""

    def __init__(self, costs):
        self.costs = costs

    @cooperative(Tour, Trip)
    async def guide(self, tour, ctx):
        if tour.stops == 3:
            raise Refused("too far")
        return Trip()

    @guide.cost
    def cost(self, tour):
        return self.costs.get(tour.stops)


class TalkingGuide(Guide):
    @cooperative(Tour, Trip)
    async def guide(self, tour, ctx):
        yield Trip()
        if tour.stops == 3:
            raise Refused("too far")

    @guide.cost
    def cost(self, tour):
        return self.costs.get(tour.stops)


@pytest.fixture
def command(server, realm):
    return "load", "--url", server.url, "--realm", realm


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Guide, TalkingGuide])
async def test_jobs_are_reported_with_shares_prices_and_missing_bids(server, realm, command, kind):
    agents = {"ann": kind({0: 2, 1: 4, 3: 1}), "bob": kind({2: 9}), "cy": kind({0: 50})}
    async with Node(server.url, realm=realm, name="hall", agents=agents):
        ended = await agentbus(*command, *ONE_BY_ONE, "--json", "--jobs", "Tour", '{"stops": {{number%6}}}')
    assert ended.status == 0, ended.err
    [report] = ended.objects
    jobs = report["jobs"]
    assert (report["answered"], report["nodes"]["hall"]["answered"], jobs["without_bid"]) == (6, 6, 4)
    assert jobs["prices"] == pytest.approx({"min": 2, "mean": 5, "max": 9, "first": 2, "last": 9})
    rows = {name: (each["done"], each["share"], each["failed"]) for name, each in jobs["bidders"].items()}
    assert rows == {"ann": (4, 2 / 3, 2), "bob": (2, 1 / 3, 0), "cy": (0, 0, 0)}
    assert jobs["bidders"]["ann"]["refused"] == 6
    assert 0 < jobs["waited_ms"]["p50"] <= jobs["waited_ms"]["max"]


@pytest.mark.slow
@pytest.mark.parametrize("mode", [("--rate", "max"), ("--rate", "10..40", "--pattern", "parts")])
async def test_the_text_and_the_page_show_the_bidders(server, realm, command, tmp_path, mode):
    page = tmp_path / "load.html"
    async with Node(server.url, realm=realm, agents={"near": Cab(3), "far": Cab(900)}):
        words = ("--jobs", "Ride", "--value", "500", "--duration", "0.3", "--plot", str(page))
        ended = await agentbus(*command, *mode, *words)
    assert re.search(r"near +cooperative +[\d,]+ +100.0%", ended.out), ended
    assert "jobs without a bid: 0\nprices: min 3.00" in ended.out
    assert "wait until a job started, ms: p50 " in ended.out
    assert "<td>far<td>cooperative<td>0<td>0.0%<td>-" in page.read_text()


@pytest.mark.slow
async def test_a_value_below_all_costs_fails_the_test(server, realm, command):
    async with Node(server.url, realm=realm, agents={"near": Cab(3)}):
        ended = await agentbus(*command, *ONE_BY_ONE, "--jobs", "Ride", "--value", "2", "--fail-if", "errors>0")
        unknown = await agentbus(*command, "--jobs", "near", "Ride")
    assert ended.status == 1
    assert "jobs without a bid: 12" in ended.out
    assert "12 jobs got no bid. Start more bidders, or raise --value" in ended.out
    assert "Write --jobs TYPE [JSON] with one of these types: cabs.Ride, cabs.Tour." in unknown.err


@pytest.mark.slow
async def test_a_search_ends_when_the_bidders_are_gone(server, realm, command):
    rides = []
    words = ("--jobs", "Ride", "--find", "p50=1s", "--rate", "40", "--duration", "0.5", "--timeout", "1.5", "--json")
    async with (
        Node(server.url, realm=realm, agents={"near": Cab(3, rides)}) as node,
        running(*command, *words) as search,
    ):
        await until(lambda: len(rides) > 22)
        await node.stop()
        [report] = (await finish(search)).objects
    assert report["found"]["obstacle"] == "the agents or the broker are gone"
    assert report["jobs"]["bidders"]["near"]["done"] == report["answered"] > 0


@pytest.mark.parametrize(
    ("words", "remedy"),
    [
        (("--jobs", "near", "Ride", "{}"), "Write agentbus load --jobs TYPE [JSON]"),
        (("--jobs", "Ride", "--pattern", "event"), "leave out --topic and --pattern"),
        (("--jobs", "Ride", "--value", "nan"), "Give a finite number"),
        (("near", "Ride", "--value", "3"), "Add --jobs"),
    ],
)
async def test_conflicting_job_options_are_refused(command, words, remedy):
    ended = await agentbus(*command, *words)
    assert ended.status == 2
    assert remedy in ended.err


@pytest.mark.slow
async def test_a_job_that_takes_most_of_its_deadline_runs_once(server, realm, command):
    runner_up = []
    async with Node(server.url, realm=realm, agents={"near": Cab(3), "far": Cab(900, runner_up)}):
        words = ("--rate", "1", "--duration", "1", "--timeout", "5", "--json")
        ended = await agentbus(*command, *words, "--jobs", "Ride", '{"takes_s": 3}')
    assert ended.objects[0]["answered"] == 1
    assert runner_up == []
