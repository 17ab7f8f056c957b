"""Measure aggregates and incidents with the default settings, in virtual time. Exit with 1 if a target is missed.

Each node has one series and one metric, and links have a delay of 1 to 5 ms. Bytes exclude signatures and subjects.
While six nodes change their values every 2 s, no estimate may be missing or more than 5% outside the true means of the
last two epochs.

For incidents, five nodes replay eight days of synthetic request rates with a daily cycle, 5% noise, gaps and NaN. The
faults are a shift of 50% on one node, a shift on all nodes, and a stuck sensor. The detector was tuned on similar data.

For outages, one node watches synthetic rates that lose 80% suddenly or gradually, and healthy rates.
"""

from __future__ import annotations

import argparse

from . import aggregates, incidents, outages

PARTS = ("moving", "scale", "incidents", "outages")


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m bench.gossip", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", choices=PARTS, help="run only this part")
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--runs", type=int, help="the number of seeds (default: 5 for moving, otherwise 20)")
    parser.add_argument("--nodes", type=int, nargs="+", default=[8, 32, 128], help="the sizes of the fleet for scale")
    options = parser.parse_args()
    parts = {
        "moving": aggregates.moving_values(range(options.seed, options.seed + (options.runs or 5))),
        "scale": aggregates.step_and_traffic(options.nodes, options.seed),
        "incidents": incidents.run(range(options.seed, options.seed + (options.runs or 20))),
        "outages": outages.run(range(options.seed, options.seed + (options.runs or 20))),
    }
    missed = False
    for name in [options.only] if options.only else PARTS:
        for line in parts[name]:
            target = f" (target {line.bar}: {line.verdict})" if line.bar else ""
            print(f"{line.title}: {line.value:g} {line.unit}".rstrip() + target, flush=True)
            missed |= line.verdict == "missed"
    return int(missed)


if __name__ == "__main__":
    raise SystemExit(main())
