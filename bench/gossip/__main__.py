"""Measure aggregates and incidents with the default settings, in virtual time. Exit with 1 if a target is missed.

Each node has one series and one metric, and links have a delay of 1 to 5 ms. Bytes exclude signatures and subjects.
While six nodes change their values every 2 s, no estimate may be missing or more than 5% outside the true means of the
last two epochs.

For incidents, five nodes replay eight days of synthetic request rates with a daily cycle, 5% noise, gaps and NaN. The
faults are a shift of 50% on one node, a shift on all nodes, and a stuck sensor. The detector was tuned on similar data.

For outages, one node watches synthetic rates that lose 80% suddenly or gradually, and healthy rates.

For weeks, a node that is replaced on each working day watches twelve kinds of stream for six weeks. For deployments,
an outage starts while a node is replaced every 2 s. With --nab, a node watches the real files of that corpus.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
from pathlib import Path

from .._harness.checkout import extract
from .._harness.processes import ROOT
from . import aggregates, deployments, incidents, outages, real_streams, weeks

PARTS = ("moving", "scale", "incidents", "outages", "weeks", "deployments", "nab")


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m bench.gossip", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", choices=PARTS, help="run only this part")
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--runs", type=int, help="the number of seeds (default: 20 for incidents and outages, or 5)")
    parser.add_argument("--nodes", type=int, nargs="+", default=[8, 32, 128], help="the sizes of the fleet for scale")
    parser.add_argument("--nab", type=Path, metavar="DIR", help="the folder of the Numenta Anomaly Benchmark")
    parser.add_argument("--against", metavar="VERSION", help="afterwards, measure this version or commit too")
    options = parser.parse_args()
    if (options.nab or options.only == "nab") and not (options.nab and (options.nab / "labels").is_dir()):
        parser.error("the NAB corpus was not found. Pass --nab DIR with data/ and labels/ in it.")
    parts = {
        "moving": aggregates.moving_values(range(options.seed, options.seed + (options.runs or 5))),
        "scale": aggregates.step_and_traffic(options.nodes, options.seed),
        "incidents": incidents.run(range(options.seed, options.seed + (options.runs or 20))),
        "outages": outages.run(range(options.seed, options.seed + (options.runs or 20))),
        "weeks": weeks.run(range(options.seed, options.seed + (options.runs or 5))),
        "deployments": deployments.run(range(options.seed, options.seed + (options.runs or 5))),
        "nab": real_streams.run(options.nab) if options.nab else (),
    }
    missed = False
    for name in [options.only] if options.only else PARTS:
        for line in parts[name]:
            target = f" (target {line.bar}: {line.verdict})" if line.bar else ""
            print(f"{line.title}: {line.value:g} {line.unit}".rstrip() + target, flush=True)
            missed |= line.verdict == "missed"
    if options.against:
        _measure_version(options.against, options.nab)
    return int(missed)


def _measure_version(version: str, nab: Path | None) -> None:
    """Repeat the command with another version, which may miss the targets."""
    print(f"\nWith {version}:", flush=True)
    with tempfile.TemporaryDirectory() as folder:
        extract(version, Path(folder))
        for package in ("bench", "harness"):  # `python -m` imports from its working directory first.
            Path(folder, package).symlink_to(ROOT / package)
        overrides = ["--against=", *([f"--nab={nab.resolve()}"] if nab else [])]
        subprocess.run([sys.executable, "-m", "bench.gossip", *sys.argv[1:], *overrides], cwd=folder, check=False)


if __name__ == "__main__":
    raise SystemExit(main())
