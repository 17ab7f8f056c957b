"""Replay the real files of the Numenta Anomaly Benchmark through `Alarms.observe`, and count the incidents.

A labelled window is found if an incident starts in it. Every other start is a false alarm, even at the beginning of a
file. A reading takes one virtual second.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

from agentbus.detection import Alarms
from agentbus.membership import Membership
from agentbus.testing import Simulation
from bench._harness.lines import Line
from bench.detection import nab

from .outages import ReportLog

SETTINGS = {"no chosen detector": (None, 0.5), "best, 0.25": ("best", 0.25)}


def run(folder: Path) -> Iterator[Line]:
    corpus = [each for each in nab.load(folder) if each.name.startswith("real")]
    windows = [(each.name, range(first, last + 1)) for each in corpus for first, last in each.windows]
    limit_s = 60 + max(len(each.values) for each in corpus)
    for title, (detector, threshold) in SETTINGS.items():
        starts = Simulation(1, limit_s=limit_s).run(partial(_replay, corpus, detector, threshold))
        hits = [{(file, rows) for file, rows in windows if file == name and row in rows} for name, row in starts]
        found = {window for each in hits for window in each}
        yield Line(title=f"{title}: windows found", value=len(found), unit=f"of {len(windows)} in {len(corpus)} files")
        yield Line(title=f"{title}: false alarms", value=sum(not each for each in hits))


async def _replay(
    corpus: Sequence[nab.Series], detector: str | None, threshold: float, sim: Simulation
) -> list[tuple[str, int]]:
    """Return the file and the row at which each incident has started."""
    alarms, log = Alarms(), ReportLog()
    await sim.node("web", agents=[Membership(), alarms, log])
    for each in corpus:
        alarms.watch(each.name, detector=detector, threshold=threshold)
    for record in range(max(len(each.values) for each in corpus)):
        log.record = record
        for each in corpus:
            if record < len(each.values):
                alarms.observe(each.name, each.values[record], timestamp_s=each.times_s[record])
            elif record == len(each.values):
                alarms.unwatch(each.name)
        await sim.sleep(1)
    return [(each.metric, record) for record, each in log.reports if each.state == "started"]
