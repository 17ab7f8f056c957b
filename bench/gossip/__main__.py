"""Measure aggregates and incidents with the default settings, in virtual time. Exit with 1 if a target is missed."""

from __future__ import annotations

import argparse

from bench.membership.figure import Asked

from . import aggregates, incidents

PARTS = {"moving": aggregates.moving_values, "scale": aggregates.step_and_traffic, "incidents": incidents.run}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.gossip", description=__doc__)
    parser.add_argument("--only", choices=PARTS, help="run only this part")
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--quick", action="store_true", help="run a smoke test")
    options = parser.parse_args()
    missed = False
    for name in [options.only] if options.only else PARTS:
        for line in PARTS[name](Asked(quick=options.quick, seed=options.seed)):
            target = f" (target {line.bar}: {line.verdict})" if line.bar else ""
            print(f"{line.title}: {line.value:g} {line.unit}".rstrip() + target, flush=True)
            missed |= line.verdict == "missed"
    return int(missed)


if __name__ == "__main__":
    raise SystemExit(main())
