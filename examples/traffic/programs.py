"""Reads the signal programs of a SUMO network, and tells their green phases from the transitions between them."""

from __future__ import annotations

import gzip
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from math import ceil
from pathlib import Path
from xml.etree import ElementTree

from examples.experiments import ExampleError

from .crossing import YELLOW_S, Signal

ACTUATED_S = (5, 50)
"""The shortest and the longest green of an actuated signal, unless the planned green lies outside this range."""


@dataclass(frozen=True)
class Program:
    """The lights and the seconds of each phase of one signal, and the offset of its cycle."""

    phases: Sequence[tuple[str, float]]
    offset: str = "0"

    def is_green(self, lights: str) -> bool:
        """Return whether a phase serves traffic. A turn that is always green does not make an all-red phase green."""
        stops = [any(state[link] not in "Gg" for state, _ in self.phases) for link in range(len(lights))]
        serves = any(light in "Gg" and stop for light, stop in zip(lights, stops, strict=True))
        return serves and not set(lights) & set("yYu")

    @property
    def greens(self) -> list[tuple[str, float]]:
        return [(lights, seconds) for lights, seconds in self.phases if self.is_green(lights)]

    def signal(self) -> Signal:
        """Create a controller that keeps the program's longest yellow time and its longest all-red time."""
        yellow_s = self._longest_s(lambda lights: "y" in lights.lower())
        all_red_s = self._longest_s(lambda lights: "y" not in lights.lower() and not self.is_green(lights))
        return Signal(self.greens, max(YELLOW_S, yellow_s), all_red_s)

    def _longest_s(self, matches: Callable[[str], bool]) -> int:
        runs = groupby([*self.phases] * 2, lambda phase: matches(phase[0]))  # A run may span the end of the cycle.
        return ceil(max((sum(seconds for _, seconds in run) for matched, run in runs if matched), default=0))


def read_programs(network: Path) -> dict[str, Program]:
    """Return the program of each signal that has a choice of green phases. As in SUMO, a signal's last program wins."""
    try:
        with (gzip.open if network.suffix == ".gz" else open)(network, "rb") as source:
            programs = {
                logic.attrib["id"]: Program(
                    [(phase.attrib["state"], float(phase.attrib["duration"])) for phase in logic.iter("phase")],
                    logic.get("offset", "0"),
                )
                for logic in ElementTree.parse(source).iter("tlLogic")
                if logic.get("type") != "NEMA"  # Its phases run in parallel rings.
            }
        programs = {name: program for name, program in programs.items() if len(program.greens) > 1}
    except (OSError, EOFError, ElementTree.ParseError, LookupError, ValueError) as error:
        raise ExampleError(f"{network} cannot be read ({error}). Name a .net.xml file of SUMO.") from None
    if not programs:
        remedy = "Name a .net.xml file with signals, which netconvert --tls.guess can add."
        raise ExampleError(f"{network} has no signal with a sequence of several green phases. {remedy}")
    return programs


def write_programs(path: Path, programs: Mapping[str, Program], kind: str) -> None:
    """Write an additional file with which SUMO runs these programs as "static" or "actuated" signals."""
    root = ElementTree.Element("additional")
    for name, program in programs.items():
        logic = ElementTree.SubElement(root, "tlLogic", id=name, type=kind, programID="agentbus", offset=program.offset)
        for lights, seconds in program.phases:
            phase = ElementTree.SubElement(logic, "phase", state=lights, duration=str(seconds))
            if kind == "actuated" and program.is_green(lights):
                phase.attrib.update(minDur=str(min(seconds, *ACTUATED_S)), maxDur=str(max(seconds, *ACTUATED_S)))
    ElementTree.ElementTree(root).write(path, "utf-8")
