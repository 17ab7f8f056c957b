"""The search and rescue example."""

import json
from itertools import pairwise
from xml.etree import ElementTree

import pytest

from agentbus.testing import Simulation
from examples.rescue.__main__ import main
from examples.rescue.area import CELLS, chance_found, distance, probability_map
from examples.rescue.drone import Drone, Track
from examples.rescue.search import strips, swarm


def test_each_look_finds_the_person_with_probability_seven_tenths():
    assert sum(probability_map(1)) == pytest.approx(1)
    assert chance_found([0.5, 0.3, 0.2], [[0, 1], [0]]) == pytest.approx(0.5 * 0.91 + 0.3 * 0.7)


@pytest.mark.slow
@pytest.mark.parametrize(("lost", "steps"), [(3, [40, 42, 42, 40, 42, 42, 40, 42]), (8, [40] * 8)])
def test_drones_fly_one_cell_per_step_until_they_are_lost(lost, steps):
    for tracks in (swarm(probability_map(1), 1, 42, lost, 0.1), strips(42, lost)):
        assert [len(track) - 1 for track in tracks] == steps
        assert all(b in CELLS and distance(a, b) <= 1 for track in tracks for a, b in pairwise(track))


def test_a_drone_without_radio_flies_as_if_it_were_alone():
    prior = probability_map(1)
    alone = Drone(prior, 0)

    async def scenario(sim):
        await sim.node("alone", agents=[alone])
        await sim.sleep(15.5)

    Simulation().run(scenario)
    assert swarm(prior, 1, 15, 0, 1.0)[0] == alone.cells


def test_the_goal_of_a_silent_drone_is_free_again():
    prior = [{100: 0.6, 101: 0.4}.get(cell, 0.0) for cell in CELLS]
    drone = Drone(prior, 0)
    drone.others["other"], drone.received_at["other"] = Track(cells=[500], goal=100), 10.0
    assert (drone.choose_goal(14.0), drone.choose_goal(15.0)) == (101, 100)


def test_the_track_of_a_restarted_drone_replaces_its_longer_track():
    prior = probability_map(1)
    listener, restarted = Drone(prior, 0), Drone(prior, 500)
    listener.others["other"], listener.received_at["other"] = Track(cells=[100] * 50, goal=100), 0.0

    async def scenario(sim):
        await sim.node("both", agents={"listener": listener, "other": restarted})
        await sim.sleep(1.5)

    Simulation().run(scenario)
    assert list(listener.others["other"].cells) == restarted.cells


@pytest.mark.slow
def test_the_swarm_beats_both_references(tmp_path, capsys):
    figures, picture = tmp_path / "figures.json", tmp_path / "picture.svg"
    assert main(["--steps", "50", "--watch", "--json", str(figures), "--svg", str(picture)]) == 0
    ours, lossless, no_radio, fixed = (row["chance found"] for row in json.loads(figures.read_text())["mean"].values())
    assert ours >= max(0.95 * lossless, 1.1 * no_radio, 1.4 * fixed)
    assert ElementTree.parse(picture).getroot().tag.endswith("svg")
    assert "step 50" in capsys.readouterr().out


@pytest.mark.parametrize("option", ["--loss=1.1", "--loss=nan", "--lost=9", "--runs=0", "--json=/no/such/folder/x"])
def test_invalid_options_are_named(option, capsys):
    with pytest.raises(SystemExit, match="2"):
        main([option])
    assert f"argument {option.split('=')[0]}" in capsys.readouterr().err
