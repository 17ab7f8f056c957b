"""The parts of the traffic example that need no SUMO. tests/interop/check_traffic.py tests the rest."""

import sys

import pytest

from agentbus import Node
from examples.traffic.__main__ import main
from examples.traffic.crossing import Crossing, Phase, Readings, Signal
from examples.traffic.programs import Program
from examples.traffic.town import Outcome


@pytest.mark.parametrize(
    ("incoming", "outgoing", "chosen"), [(6, 0, 0), (6, 3, 1), (5, 0, 1)], ids=["higher", "full road behind", "tie"]
)
async def test_a_crossing_chooses_by_pressure(incoming, outgoing, chosen, url):
    phases = [Phase(incoming=incoming, outgoing=outgoing), Phase(incoming=5, outgoing=0)]
    async with Node(url, agents=[Crossing()]) as node:
        assert (await node.request(Crossing.choose, Readings(phases=phases, green=1), timeout_s=60)).phase == chosen


def test_the_fixed_plan_has_three_seconds_of_yellow():
    signal, lights = Signal([("Gr", 10), ("rG", 9)]), []
    for now in range(26):
        signal.change(signal.fixed_choice(now), now)
        lights.append(signal.lights(now))
    assert lights == ["Gr"] * 10 + ["yr"] * 3 + ["rG"] * 9 + ["ry"] * 3 + ["Gr"]


@pytest.mark.parametrize("plan", [["Gr", "rG"], ["Grr", "rGr", "rrG"]])
def test_the_signal_limits_red_even_if_the_agent_always_chooses_one_phase(plan):
    signal, lights = Signal([(phase, 42) for phase in plan]), []
    for now in range(500):
        if signal.may_change(now):
            signal.change(0, now)
        lights.append(signal.lights(now))
    assert 100 <= Outcome(0.0, 0, [], {"A0": lights}).longest_red_s() <= 120


def test_the_error_for_missing_sumo_names_the_extra(monkeypatch, capsys):
    monkeypatch.setitem(sys.modules, "libsumo", None)
    assert main([]) == 1
    assert "extra 'traffic'" in capsys.readouterr().err


def test_an_unknown_crossing_is_refused_with_the_valid_names(capsys):
    with pytest.raises(SystemExit, match="2"):
        main(["--fail", "E9"])
    assert "D3" in capsys.readouterr().err


@pytest.mark.parametrize("extra", ["", "g", "s"], ids=["plain", "free turn", "turn on red"])
@pytest.mark.parametrize("before_green", ["rr", "ur"])
def test_all_red_phases_are_transitions(extra, before_green):
    phases = [(before_green, 1), ("Gr", 10), ("yr", 4), ("rr", 1), ("rG", 9), ("ry", 4), ("rr", 1)]
    signal, lights = Program([(state + extra, seconds) for state, seconds in phases]).signal(), []
    for now in range(17):
        signal.change(signal.fixed_choice(now), now)
        lights.append(signal.lights(now)[:2])
    assert signal.plan == [("Gr" + extra, 10), ("rG" + extra, 9)]
    assert lights == ["Gr"] * 10 + ["yr"] * 4 + ["rr"] * 2 + ["rG"]


@pytest.mark.parametrize(("text", "error"), [("<net/>", "has no signal"), ("<net>", "cannot be read")])
def test_an_unusable_network_is_refused(tmp_path, capsys, text, error):
    (tmp_path / "city.net.xml").write_text(text)
    with pytest.raises(SystemExit, match="2"):
        main(["--net", str(tmp_path / "city.net.xml"), "--routes", "city.rou.xml"])
    assert error in capsys.readouterr().err
