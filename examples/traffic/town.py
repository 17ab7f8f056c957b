"""The roads and the vehicles, which SUMO simulates in this process. Only this module uses SUMO."""

from __future__ import annotations

import random
import re
import subprocess
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean
from tempfile import TemporaryDirectory
from xml.etree import ElementTree

from examples.experiments import ExampleError, require

from .crossing import YELLOW_S, Phase

CROSSINGS = [f"{column}{row}" for column in "ABCD" for row in range(4)]
GRID = "--grid --grid.number 4 --grid.length 200 --grid.attach-length 200 --default.lanenumber 2 --no-turnarounds"
CLEARING_S = 1800
"""Every vehicle must arrive within this time after the last departure."""


@dataclass(frozen=True)
class Outcome:
    """The mean delay of all vehicles, and the vehicles on the roads and each crossing's lights in each second."""

    delay_s: float
    arrived: int
    vehicles: list[int]
    lights: dict[str, list[str]]

    def longest_red_s(self) -> int:
        movements = ["".join(letters) for states in self.lights.values() for letters in zip(*states, strict=True)]
        return max(len(red) for letters in movements for red in re.findall("r*", letters))


class Town:
    """A running simulation. Create it with `simulate`."""

    def __init__(self, folder: Path, kind: str, seed: int, seconds: int) -> None:
        self.sumo = require("libsumo", "traffic")
        self.now, self.seconds, self.report = 0, seconds, folder / "report.xml"
        self.vehicles: list[int] = []
        self.lights: dict[str, list[str]] = {name: [] for name in CROSSINGS}
        roads, trips = folder / "roads.net.xml", folder / "trips.xml"
        _write_roads(roads, kind)
        trips.write_text(_trips(roads, seed, seconds), "utf-8")
        files = ["-n", str(roads), "-r", str(trips), "--tripinfo-output", str(self.report)]
        # By default, SUMO teleports vehicles out of jams, which would hide a bad controller.
        self.sumo.start(["sumo", *files, *f"--seed {seed} --time-to-teleport -1 --no-step-log --no-warnings".split()])
        links = self.sumo.trafficlight.getControlledLinks
        self.movements: dict[str, list[list[str]]] = {name: [each[0][:2] for each in links(name)] for name in CROSSINGS}

    def fixed_plan(self, crossing: str) -> list[tuple[str, float]]:
        """Return the lights and the seconds of each green phase."""
        phases = self.sumo.trafficlight.getAllProgramLogics(crossing)[0].phases
        return [(phase.state, phase.duration) for phase in phases if "y" not in phase.state]

    def count(self, crossing: str, lights: str) -> Phase:
        """Return the vehicles before and behind a crossing, summed over the movements that are green in `lights`."""
        lanes = [pair for pair, light in zip(self.movements[crossing], lights, strict=True) if light in "Gg"]
        on_lane = self.sumo.lane.getLastStepVehicleNumber
        return Phase(incoming=sum(on_lane(lane) for lane, _ in lanes), outgoing=sum(on_lane(lane) for _, lane in lanes))

    def show(self, crossing: str, lights: str) -> None:
        self.sumo.trafficlight.setRedYellowGreenState(crossing, lights)

    def step(self) -> bool:
        """Simulate one second, and return whether any vehicle has yet to arrive."""
        self.sumo.simulationStep()
        self.now += 1
        self.vehicles.append(self.sumo.vehicle.getIDCount())
        for crossing, states in self.lights.items():
            states.append(self.sumo.trafficlight.getRedYellowGreenState(crossing))
        return self.sumo.simulation.getMinExpectedNumber() > 0 and self.now < self.seconds + CLEARING_S

    def outcome(self) -> Outcome:
        trips = [trip.attrib for trip in ElementTree.parse(self.report).iter("tripinfo")]
        if len(trips) != self.seconds:
            raise ExampleError(f"Only {len(trips)} of {self.seconds} vehicles arrived. The town is gridlocked.")
        delay_s = fmean(float(trip["timeLoss"]) + float(trip["departDelay"]) for trip in trips)
        return Outcome(delay_s, len(trips), self.vehicles, self.lights)


def simulate(kind: str, seed: int, seconds: int, control: Callable[[Town], None] | None = None) -> Outcome:
    """Send one vehicle per second into the town, and simulate until all have arrived.

    Args:
        kind: SUMO's own signals, "static" or "actuated".
        control: a function that steps through the simulation and overrides these signals.
    """
    with TemporaryDirectory() as folder:
        town = Town(Path(folder), kind, seed, seconds)
        with closing(town.sumo):  # SUMO completes its report when it is closed.
            if control:
                control(town)
            else:
                while town.step():
                    pass
        return town.outcome()


def _write_roads(path: Path, kind: str) -> None:
    program = Path(require("sumo", "traffic").SUMO_HOME, "bin", "netgenerate")
    signals = f"--tls.set {','.join(CROSSINGS)} --tls.default-type {kind} --tls.yellow.time {YELLOW_S}"
    subprocess.run([program, *GRID.split(), *signals.split(), "-o", path], check=True, stdout=subprocess.DEVNULL)


def _trips(network: Path, seed: int, seconds: int) -> str:
    """Return a trip for each second, between two places at the edge of the town. Their names are in lower case."""
    rng = random.Random(seed)
    roads = [road.attrib for road in ElementTree.parse(network).iter("edge") if "from" in road.attrib]
    entries, exits = ([road for road in roads if road[end].islower()] for end in ("from", "to"))
    trips = ElementTree.Element("routes")
    for second in map(str, range(seconds)):
        start = rng.choice(entries)
        end = rng.choice([road for road in exits if road["to"] != start["from"]])
        way = {"from": start["id"], "to": end["id"]}
        ElementTree.SubElement(trips, "trip", way, id=second, depart=second, departLane="best", departSpeed="max")
    return ElementTree.tostring(trips, "unicode")
