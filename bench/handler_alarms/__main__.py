"""Measure the false incidents or the cost of `Alarms(handlers=True)`. Exit with 1 if the target is missed."""

from __future__ import annotations

import argparse

from . import healthy, overhead


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.handler_alarms", description=__doc__)
    parts = parser.add_subparsers(dest="part", required=True)
    false = parts.add_parser("healthy", help="count the false incidents", description=healthy.__doc__)
    false.add_argument("--weeks", type=int, default=3)
    false.add_argument("--seed", type=int, default=1)
    false.add_argument("--only", nargs="+", choices=healthy.HANDLERS, default=[*healthy.HANDLERS], metavar="HANDLER")
    cost = parts.add_parser("overhead", help="compare the rates of requests", description=overhead.__doc__)
    cost.add_argument("--rounds", type=int, default=8)
    cost.add_argument("--seconds", type=float, default=12.0, help="the duration of one measurement")
    options = parser.parse_args()
    if options.part == "healthy":
        lines = healthy.run(options.weeks, options.seed, options.only)
    else:
        lines = overhead.run(options.rounds, options.seconds)
    missed = False
    for line in lines:
        target = f" (target {line.bar}: {line.verdict})" if line.bar else ""
        print(f"{line.title}: {line.value:g} {line.unit}".rstrip() + target, flush=True)
        missed |= line.verdict == "missed"
    return int(missed)


if __name__ == "__main__":
    raise SystemExit(main())
