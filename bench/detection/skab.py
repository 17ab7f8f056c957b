"""``python -m bench.detection.skab DIR``: faults found and false alarms on the sensors of a water pump.

``DIR`` is a copy of https://github.com/waico/SKAB, which is not part of this project. Each experiment has eight sensors
and one labelled fault. A new detector scores each experiment, with one instance for each sensor, as ``agentbus detect
--columns`` does. The thresholds are those that the guide recommends.

A fault is found if one of its records raises an alarm. Any other alarm is false. Alarms after a fault are counted
separately, because the return to normal operation is a change too.

Data and labels: I. D. Katser, V. O. Kozitsin, "Skoltech Anomaly Benchmark (SKAB)", 2020,
doi:10.34740/KAGGLE/DSV/1693952.

`novelty` does not score a file's first 100 records, so alarms in those records are also counted separately. The
published figures use commit b2c0d46 of SKAB.
"""

from __future__ import annotations

import argparse
import csv
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from rich.console import Console
from rich.table import Table

from agentbus.detection.detectors import make
from agentbus.tables._time_cells import Times

THRESHOLDS = {"default": (0.3,), "best": (0.25, 0.3), "novelty": (0.5,)}
WARM_UP = 100
"""The records that `novelty` does not score. Alarms among them are counted separately, for a fair comparison."""
FOUND, EARLY, BEFORE, AFTER, HEALTHY = COLUMNS = (
    "faults found",
    f"false, first {WARM_UP} records",
    "false, before the fault",
    "false, after the fault",
    "false, run without a fault",
)


def score(path: Path, name: str) -> tuple[list[float], list[bool]]:
    """Return a detector's score and the label for each record of an experiment."""
    with path.open(encoding="utf-8", newline="") as text:
        rows = list(csv.DictReader(text, delimiter=";"))
    sensors = [column for column in rows[0] if column not in ("datetime", "anomaly", "changepoint")]
    detector, times = make(name, len(sensors)), Times()
    scores = [detector.score(times.read(row["datetime"])[0], [float(row[each]) for each in sensors]) for row in rows]
    return scores, [bool(float(row.get("anomaly", 0))) for row in rows]


def count(scores: Sequence[float], labels: Sequence[bool], threshold: float) -> Counter[str]:
    """Return the figures of one experiment, by the names in `COLUMNS`."""
    counts = Counter[str]()
    for record in (record for record, value in enumerate(scores) if value >= threshold):
        if labels[record]:
            counts[FOUND] = 1
        elif record < WARM_UP:
            counts[EARLY] += 1
        elif not any(labels):
            counts[HEALTHY] += 1
        else:
            counts[AFTER if any(labels[:record]) else BEFORE] += 1
    return counts


def main(argv: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.detection.skab", description=__doc__)
    parser.add_argument("folder", type=Path, metavar="DIR", help="a copy of the SKAB repository")
    folder: Path = parser.parse_args(argv).folder
    files = sorted(folder.glob("data/*/*.csv"))
    if not files:
        parser.error(f"{folder} has no files data/*/*.csv. Name the top folder of the SKAB repository.")
    table = Table("detector", "threshold", "faults", *COLUMNS, box=None)
    for name, thresholds in THRESHOLDS.items():
        runs = [score(path, name) for path in files]
        faults = sum(any(labels) for _, labels in runs)
        for threshold in thresholds:
            total = sum((count(*run, threshold) for run in runs), Counter[str]())
            table.add_row(name, str(threshold), str(faults), *(str(total[column]) for column in COLUMNS))
    Console(width=160).print(table)


if __name__ == "__main__":
    main()
