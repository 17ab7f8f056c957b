"""The deliveries example, on small generated towns."""

import asyncio
import json
import sys
from dataclasses import replace
from xml.etree import ElementTree

import pytest

from agentbus import NoBids
from agentbus.testing import Simulation
from examples.deliveries import planner
from examples.deliveries.__main__ import main
from examples.deliveries.check import check
from examples.deliveries.dispatch import ask_to_trade, drive, morning_plan
from examples.deliveries.instance import read
from examples.deliveries.town import Place, Town, calls, generate
from examples.deliveries.van import Breakdown, Orders, Pickup, Van

WINDOWS = "TIME_WINDOW_SECTION\n1 0 200\n2 10 100\n3 10 100\n4 0 20\n"
INSTANCE = f"""NAME : small
VEHICLES : 2
CAPACITY : 10
SERVICE_TIME : 1
EDGE_WEIGHT_TYPE : EUC_2D
NODE_COORD_SECTION\n1 0 0\n2 3 4\n3 6 8\n4 30 40
DEMAND_SECTION\n1 0\n2 5\n3 11\n4 5
{WINDOWS}DEPOT_SECTION\n1\n-1
"""
SOLOMON = """small\n\nVEHICLE\nNUMBER CAPACITY\n2 10\n\nCUSTOMER
CUST NO. XCOORD. YCOORD. DEMAND READY TIME DUE DATE SERVICE TIME
0 0 0 0 0 200 0\n1 3 4 5 10 100 1\n2 6 8 11 10 100 1\n3 30 40 5 0 20 1
"""


def with_matrix(rows):
    header = "EXPLICIT\nEDGE_WEIGHT_FORMAT : FULL_MATRIX\nEDGE_WEIGHT_SECTION\n"
    return INSTANCE.replace("EUC_2D", header + "\n".join(rows)).encode()


@pytest.fixture(autouse=True)
def short_planning(monkeypatch):
    monkeypatch.setattr(planner, "ITERATIONS", 100)


@pytest.mark.extended
def test_trade_shortens_the_routes(tmp_path):
    figures, picture = tmp_path / "figures.json", tmp_path / "picture.svg"
    assert main(["--orders", "40", "--runs", "3", "--json", str(figures), "--svg", str(picture)]) == 0
    trade, bids, all_known = json.loads(figures.read_text())["mean"].values()
    assert all_known["length"] < trade["length"] < bids["length"]
    assert trade["refused"] == 0
    assert ElementTree.parse(picture).getroot().tag.endswith("svg")


def test_a_fifth_of_the_orders_is_called_in_before_its_window_opens():
    town = generate(1, 100)
    assert len(calls(town, 1)) == 20
    assert all(0 <= time < town.places[order].opens for order, time in calls(town, 1).items())


@pytest.mark.extended
def test_a_breakdown_moves_the_open_stops_and_changes_nothing_that_was_begun():
    town = generate(1, 30)
    later = calls(town, 1)
    planned = morning_plan(town, later, 1)
    normal, day = (drive(town, planned, later, trade=True, breakdown=each) for each in (False, True))
    assert check(town, later, day.routes, day.refused, day.broken)[1] == []
    for van, route in normal.routes.items():
        assert [leg for leg in route if leg[1] < town.noon] == [leg for leg in day.routes[van] if leg[1] < town.noon]
    moved = dict(normal.routes[day.broken]).keys() - dict(day.routes[day.broken]).keys()
    assert moved - day.refused.keys()


def test_a_van_on_its_way_home_takes_no_order():
    town = Town([Place(0, 0, 0, 100), Place(1, 0, 0, 100), Place(1, 0, 0, 100)], [[0, 10, 10]] + [[10, 0, 0]] * 2, 1, 1)
    van = Van(town, [1])
    assert van.with_order([], 2, 90) == [(1, 0), (2, 90), (0, 90)]
    assert van.with_order([], 2, 91) is None


@pytest.mark.parametrize("end", ["stop", "abort"])
def test_a_restarted_van_keeps_its_accepted_orders_and_its_breakdown(end):
    town = generate(1, 3)

    async def scenario(sim):
        office = await sim.node("office")
        node = await sim.node("first", agents=[Van(town, [1])])
        await office.delegate(Pickup(order=2, now=0), Orders)
        await getattr(node, end)()

        node = await sim.node("second", agents=[Van(town, [1])])
        stops = await office.request(Van.break_down, Breakdown(now=0), to="van", timeout_s=60)
        assert sorted(stops.numbers) == [1, 2]
        await getattr(node, end)()

        await sim.node("third", agents=[van := Van(town, [1])])
        await sim.until(lambda: van.broken)
        with pytest.raises(NoBids):
            await office.delegate(Pickup(order=3, now=0), Orders)

    Simulation().run(scenario)


def test_a_van_that_crashes_during_its_trade_keeps_no_stop_that_it_has_given_away():
    places = [Place(0, 0, 0, 1000), *[Place(10, 0, 0, 900)] * 2]
    town = Town(places, [[0, 100, 100], [100, 0, 0], [100, 0, 0]], vans=2, capacity=1)

    async def scenario(sim):
        buyer, successor = Van(town, [2]), Van(town, [1])
        office = await sim.node("office", agents={"buyer": buyer})
        await sim.node("first", agents={"seller": Van(town, [1])})
        await sim.node("second", agents={"seller": successor})
        sim.link(delay_s=(0.01, 0.01))
        trade = asyncio.create_task(ask_to_trade(office, "seller", 0))
        await sim.until(lambda: 1 in buyer.open_stops(0), every_s=0.005)
        sim.crash("first")
        await trade
        assert (sorted(buyer.open_stops(0)), successor.open_stops(0)) == ([1, 2], [])

    Simulation().run(scenario)


def test_a_fleet_that_is_too_small_refuses_orders():
    town = replace(generate(1, 20), vans=1, capacity=100)
    day = drive(town, morning_plan(town, {}, 1), {}, trade=True, breakdown=True)
    assert check(town, {}, day.routes, day.refused, day.broken)[1] == []
    assert 0 < len(day.refused) < 20


@pytest.mark.parametrize(
    ("legs", "refused", "broken", "problem"),
    [
        ([(1, 45), (0, 80)], [2], None, "v is late at place 1."),
        ([(1, 0), (0, 20)], [2], None, "v sets out for place 0 before it can."),
        ([(2, 4), (0, 80)], [1], None, "v sets out for place 2 before it can."),
        ([(1, 10), (2, 30), (0, 80)], [], None, "v is overloaded."),
        ([(1, 10)], [2], None, "v does not return to the depot."),
        ([(1, 10), (0, 80)], [], None, "Order 2 is served or refused 0 times."),
        ([(1, 10), (0, 80)], [1, 2], None, "Order 1 is served or refused 2 times."),
        ([(2, 50), (0, 80)], [1], "v", "v sets out for place 2 after its breakdown."),
    ],
)
def test_the_check_finds_each_broken_rule(legs, refused, broken, problem):
    places = [Place(0, 0, 0, 100), Place(0, 0, 20, 50, 6, 5), Place(0, 0, 20, 70, 6, 5)]
    town = Town(places, [[0, 10, 10], [10, 0, 10], [10, 10, 0]], vans=1, capacity=10)
    assert check(town, {2: 5}, {"v": legs}, refused, broken) == (10 * len(legs), [problem])


def test_impossible_orders_of_an_instance_are_refused_with_their_reason(tmp_path, capsys):
    instance, figures = tmp_path / "small.vrp", tmp_path / "figures.json"
    instance.write_text(INSTANCE)
    assert main(["--instance", str(instance), "--best", "8", "--json", str(figures)]) == 0
    output = capsys.readouterr().out
    assert "order 2 is refused, because it is heavier than a van" in output
    assert "order 3 is refused, because no van can reach it in time" in output
    expected = {"length": 10, "refused": 2, "length / last row": 1.25}
    assert json.loads(figures.read_text())["mean"]["bids and trade"] == expected


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (INSTANCE.replace(WINDOWS, "").encode(), "it has no TIME_WINDOW"),
        (INSTANCE.replace("4 0 20\n", "").encode(), "one for each order"),
        (INSTANCE.replace("4 0 20", "4 20 0").encode(), "node 4"),
        (INSTANCE.replace("1\n-1", "1\n2\n-1").encode(), "only depot"),
        (INSTANCE.replace("3 11", "3 heavy").encode(), "not a usable instance"),
        (with_matrix(["9 9 9 9"] * 4), "0 on the diagonal"),
        (with_matrix(["0 1", "1 0"]), "each pair of nodes"),
        (b"Dear reader", "not a usable instance"),
        (b"\xff\xfe\x00", "not a usable instance"),
        (b"", "it has no NODE_COORD"),
    ],
    ids=[
        "no windows",
        "short",
        "reversed",
        "two depots",
        "word",
        "diagonal",
        "small matrix",
        "text",
        "binary",
        "empty",
    ],
)
def test_an_unusable_instance_is_explained(content, cause, tmp_path, capsys):
    (tmp_path / "bad.vrp").write_bytes(content)
    assert main(["--instance", str(tmp_path / "bad.vrp")]) == 1
    assert cause in capsys.readouterr().err


@pytest.mark.parametrize(
    "text",
    [SOLOMON, "\ufeff" + INSTANCE.removeprefix("NAME : small\n"), INSTANCE.replace("EDGE_WEIGHT_TYPE : EUC_2D\n", "")],
    ids=["Solomon's format", "byte order mark", "no edge weight type"],
)
def test_other_forms_of_an_instance_give_the_same_town(text, tmp_path):
    (tmp_path / "plain").write_text(INSTANCE)
    (tmp_path / "other").write_text(text, "utf-8", newline="\r\n")
    assert read(tmp_path / "other") == read(tmp_path / "plain")


def test_the_matrix_of_an_instance_replaces_straight_lines(tmp_path):
    (tmp_path / "roads").write_bytes(with_matrix(["0 1 2 3.5", "4 0 5 6", "7 8 0 9", "1 2 3 0"]))
    assert read(tmp_path / "roads").distance[:2] == [[0, 10, 20, 35], [40, 0, 50, 60]]


def test_the_error_for_missing_pyvrp_names_the_extra(monkeypatch, capsys):
    monkeypatch.setitem(sys.modules, "pyvrp", None)
    assert main([]) == 1
    assert "extra 'routing'" in capsys.readouterr().err
