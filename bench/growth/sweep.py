"""A scenario that is measured at several sizes, with this checkout and with a release."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from .._harness.frame import Comparison, Figure, Ground, Measures, Side

CURRENT = "this version"


@dataclass(frozen=True, slots=True, kw_only=True)
class Cost:
    """One result of a scenario. Less is better.

    Attributes:
        measure: The name of the measurement in the scenario's results.
        unit: What is measured, such as ``"messages per job"``.
        bar: The highest acceptable value for this checkout, at any size.
        growth_bar: The highest acceptable ratio of the values at the largest and the smallest size.
    """

    measure: str
    unit: str
    bar: float | None = None
    growth_bar: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Sweep:
    """A scenario and its sizes.

    Attributes:
        name: The name for ``--only``.
        grows: What the size counts, such as ``"workers"``.
        sizes: The sizes, in ascending order.
        run: Measures one size. The last argument is the folder with the package agentbus, for ``child(packages=...)``.
        costs: The results to report.
        plotted: Whether the plot has a panel for the first cost.
        rounds: The number of rounds. One is enough for a count.
    """

    name: str
    title: str
    method: str
    grows: str
    sizes: tuple[int, ...]
    run: Callable[[Ground, int, Path], Awaitable[Measures]]
    costs: tuple[Cost, ...]
    plotted: bool = True
    rounds: int = 1

    def figure(self, versions: dict[str, Path]) -> Figure:
        """Return a figure with a side for each size and version. `versions` has the folder of each version."""
        sides = [self._side(version, size, folder) for size in self.sizes for version, folder in versions.items()]
        comparisons = [each for cost in self.costs for version in versions for each in self._lines(cost, version)]
        return Figure(
            name=self.name,
            title=self.title,
            method=self.method,
            sides=tuple(sides),
            comparisons=tuple(comparisons),
            rounds=self.rounds,
        )

    def side_name(self, version: str, size: int) -> str:
        """Return the name under which an outcome lists the runs of one version at one size."""
        return f"{version}, {size:,} {self.grows}"

    def _side(self, version: str, size: int, packages: Path) -> Side:
        return Side(self.side_name(version, size), lambda ground: self.run(ground, size, packages))

    def _lines(self, cost: Cost, version: str) -> list[Comparison]:
        def line(title: str, ours: str, theirs: str, bar: float | None) -> Comparison:
            return Comparison(
                title=title,
                measure=cost.measure,
                unit=cost.unit,
                ours=ours,
                theirs=theirs,
                better="less",
                bar=bar if version == CURRENT else None,
            )

        names = [self.side_name(version, size) for size in self.sizes]
        lines = [line(name, name, "", cost.bar) for name in names]
        if cost.growth_bar is not None:
            lines.append(line(f"{names[-1]} against {self.sizes[0]:,}", names[-1], names[0], cost.growth_bar))
        return lines
