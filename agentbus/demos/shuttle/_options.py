"""The options of the demo."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import Sequence

from .._option_parsing import parsed

MOST_DETECTORS = 64
THRESHOLD = 0.5
"""Finds 87% of the Shuttle's anomalies; 82% of its alarms are right."""


def add_options(parser: ArgumentParser) -> None:
    """All but ``--json``, which every command has."""
    parser.add_argument("--detectors", type=int, default=4, metavar="N", help="how many share the work (default 4)")
    parser.add_argument("--data", metavar="FILE", help="a CSV file of your own: a header row, then numbers")
    parser.add_argument("--label", metavar="COLUMN", help="the column of FILE that holds labels, 0 or 1")
    parser.add_argument(
        "--threshold", type=float, default=THRESHOLD, help=f"scores from here on are alarms (default {THRESHOLD})"
    )
    parser.add_argument("--limit", type=int, metavar="N", help="replay the first N records only")
    parser.add_argument("--secure", action="store_true", help="with identities: TLS, permissions, signed frames")
    parser.add_argument("--kill", action="store_true", help="kill a detector with SIGKILL in the middle")
    parser.add_argument(
        "--url", help="the broker; by default AGENTBUS_URL, or else a nats-server for this run, with JetStream"
    )


def check(options: Namespace) -> None:
    """Raises `ValueError` when they make no sense."""
    if not 1 <= options.detectors <= MOST_DETECTORS:
        raise ValueError(f"--detectors {options.detectors}: use 1 to {MOST_DETECTORS}")
    if options.kill and options.detectors < 2:
        raise ValueError("--kill needs two detectors at least: one must go on")
    if options.limit is not None and options.limit < 1:
        raise ValueError(f"--limit {options.limit}: use 1 or more")
    if not 0.0 <= options.threshold <= 1.0:
        raise ValueError(f"--threshold {options.threshold}: scores are from 0 to 1")
    if options.secure and options.url:
        raise ValueError("--secure runs a nats-server of its own: leave --url away")
    if options.label is not None and options.data is None:
        raise ValueError("--label goes with --data")


def parse(words: Sequence[str] | None = None) -> Namespace:
    """The options; ends the program with status 2 when they make no sense."""
    about = "Agents in several processes watch a Space Shuttle's telemetry, or your own, for anomalies."
    return parsed("agentbus.demos.shuttle", about, add_options, check, words)
