"""The traffic example with SUMO. Run it with `make traffic`."""

import json
import re
from functools import partial
from xml.etree import ElementTree

import pytest

from examples.experiments import ExampleError
from examples.traffic import town
from examples.traffic.__main__ import main
from examples.traffic.control import control


def test_max_pressure_beats_the_fixed_plan_and_is_close_to_actuated_signals(tmp_path):
    figures, picture = tmp_path / "figures.json", tmp_path / "picture.svg"
    assert main(["--minutes", "4", "--json", str(figures), "--svg", str(picture)]) == 0
    ours, fixed, actuated = json.loads(figures.read_text())["mean"].values()
    assert ours["mean delay, s"] <= min(0.6 * fixed["mean delay, s"], 1.25 * actuated["mean delay, s"])
    assert ours["arrived"] == 240
    assert ours["longest red, s"] <= 120
    assert ElementTree.parse(picture).getroot().tag.endswith("svg")


def test_crossings_whose_agent_or_sensors_fail_follow_the_fixed_plan():
    outcome = town.simulate("static", 1, 240, partial(control, failed_agents=["B1"], failed_sensors=["C2"]))

    def greens_s(crossing, seconds):
        letters = "".join(lights[0] for lights in outcome.lights[crossing][seconds])
        return {len(green) for green in re.findall("r([Gg]+)y", letters)}

    for crossing in ("B1", "C2"):
        assert greens_s(crossing, slice(80, None)) == {42}
    assert greens_s("B2", slice(80, None)) - {42}
    movements = ["".join(letters) for states in outcome.lights.values() for letters in zip(*states, strict=True)]
    assert {yellow for letters in movements for yellow in re.findall("[Gg](y*)r", letters)} == {"yyy"}
    assert outcome.arrived == 240
    assert outcome.longest_red_s() <= 120


def test_vehicles_that_do_not_arrive_are_an_error(monkeypatch):
    def all_red(simulation):
        for crossing, movements in simulation.movements.items():
            simulation.show(crossing, "r" * len(movements))
        while simulation.step():
            pass

    monkeypatch.setattr(town, "CLEARING_S", 600)  # SUMO would teleport a vehicle after 300 s.
    with pytest.raises(ExampleError, match="of 10 vehicles arrived"):
        town.simulate("static", 1, 10, all_red)
