"""The command-line options of the default demo."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import Sequence

from .._option_parsing import add_table_options, check_table_options, parsed

MOST_DETECTORS = 64
THRESHOLD = 0.5
"""This threshold finds 87% of the Shuttle's anomalies, and 82% of its alarms are correct."""


def add_options(parser: ArgumentParser) -> None:
    """Add all options except ``--json``, which every command has."""
    parser.add_argument("--detectors", type=int, default=4, metavar="N", help="number of detector agents (default 4)")
    parser.add_argument(
        "--data",
        metavar="FILE",
        help="your own CSV file, in any format that `agentbus detect` reads; - reads standard input",
    )
    add_table_options(parser)
    parser.add_argument(
        "--columns",
        metavar="A,B",
        help="with --data: the columns to score, by name or by position counted from 1 (default: all numeric columns "
        "except times)",
    )
    parser.add_argument(
        "--label",
        metavar="COLUMN",
        help="with --data: the column that labels each row as normal (0) or as an anomaly (1)",
    )
    parser.add_argument(
        "--threshold",
        type=float,
        help=f"lowest anomaly score, from 0 to 1, that raises an alarm (default: {THRESHOLD}, or with --data "
        "a threshold that only outliers among the file's scores reach)",
    )
    parser.add_argument("--limit", type=int, metavar="N", help="replay the first N records only")
    parser.add_argument(
        "--secure", action="store_true", help="use identities, TLS and signed messages; needs the extra 'security'"
    )
    parser.add_argument("--kill", action="store_true", help="kill a detector with SIGKILL during the run")
    parser.add_argument(
        "--url", help="URL of a broker with JetStream; by default $AGENTBUS_URL, otherwise a temporary nats-server"
    )


def check(options: Namespace) -> None:
    """Raise `ValueError` if the options are invalid."""
    if not 1 <= options.detectors <= MOST_DETECTORS:
        raise ValueError(f"--detectors {options.detectors}: use 1 to {MOST_DETECTORS}")
    if options.kill and options.detectors < 2:
        raise ValueError("--kill needs at least two detectors, so that one can continue. Raise --detectors.")
    if options.limit is not None and options.limit < 1:
        raise ValueError(f"--limit {options.limit}: use 1 or more")
    if options.threshold is not None and not 0.0 <= options.threshold <= 1.0:
        raise ValueError(f"--threshold {options.threshold}: scores are from 0 to 1")
    if options.secure and options.url:
        raise ValueError("--secure starts its own nats-server. Remove --url.")
    check_table_options(options)
    if options.label is not None and options.data is None:
        raise ValueError("--label goes with --data")
    if options.columns is not None and options.data is None:
        raise ValueError("--columns goes with --data")


def parse(words: Sequence[str] | None = None) -> Namespace:
    """Parse the options, and exit with status 2 if they are invalid."""
    about = "Agents in several processes watch a Space Shuttle's telemetry, or your own, for anomalies."
    return parsed("agentbus.demos.shuttle", about, add_options, check, words)
