"""The command-line options of the self-healing demo."""

from __future__ import annotations

from argparse import ArgumentParser, ArgumentTypeError, Namespace
from collections.abc import Sequence
from pathlib import Path

from .._option_parsing import add_table_options, check_table_options, parsed

FAULTS = ("kill", "stop", "lie", "slow", "broker", "partition")
MOST_AGENTS, FEWEST_AGENTS = 64, 4
DEFAULTS = {"fault": FAULTS, "agents": 12, "shards": 16, "pace": 300.0}
SHORT_DEFAULTS = {"fault": ("kill", "lie"), "agents": 5, "shards": 10, "pace": 1500.0}


def add_options(parser: ArgumentParser) -> None:
    """Add all options except ``--json``, which every command has."""
    parser.add_argument(
        "--short",
        action="store_true",
        help="kill one agent, make another publish wrong scores, and describe the repairs in plain sentences; takes "
        "about 30 seconds",
    )
    parser.add_argument(
        "--fault",
        type=_faults,
        metavar="KIND,...",
        help=f"the faults to cause, in order, or 'none'. The kinds are {', '.join(FAULTS)}. 'stop' pauses an agent, "
        "'lie' makes agents report wrong results, 'broker' kills a broker, and 'partition' disconnects agents "
        "(default: all)",
    )
    parser.add_argument(
        "--secure", action="store_true", help="use identities, TLS and signed messages; needs the extra 'security'"
    )
    parser.add_argument(
        "--dashboard", action="store_true", help="also show the run on a web page; needs the extra 'web'"
    )
    parser.add_argument("--agents", type=int, metavar="N", help="number of agents (default 12, or 5 with --short)")
    parser.add_argument(
        "--shards",
        type=int,
        metavar="N",
        help="number of shards into which the work is divided (default 16, or 10 with --short)",
    )
    parser.add_argument(
        "--seed", type=int, default=1, help="random seed for choosing the agents that the faults affect (default 1)"
    )
    parser.add_argument("--data", metavar="FILE", help="your own CSV file, with a header row and rows of numbers")
    add_table_options(parser)
    parser.add_argument(
        "--label", metavar="COLUMN", help="with --data: the column that holds labels; this column is not scored"
    )
    parser.add_argument(
        "--limit", type=int, metavar="N", help="use only the first N records, and repeat them until the demo ends"
    )
    parser.add_argument(
        "--pace", type=float, metavar="R", help="records per second (default 300, or 1500 with --short)"
    )
    parser.add_argument("--report", type=Path, metavar="FILE", help="write an HTML report with a plot of the run")
    parser.add_argument("--picture", type=Path, metavar="FILE", help="write only the plot, as SVG")


def check(options: Namespace) -> None:
    """Fill in the defaults that depend on ``--short``, and raise `ValueError` if the options are invalid."""
    if options.short and options.fault not in (None, SHORT_DEFAULTS["fault"]):
        raise ValueError("--short always causes the faults kill and lie. Leave out either --short or --fault.")
    for name, default in (SHORT_DEFAULTS if options.short else DEFAULTS).items():
        if getattr(options, name) is None:
            setattr(options, name, default)
    if not FEWEST_AGENTS <= options.agents <= MOST_AGENTS:
        raise ValueError(f"--agents {options.agents}: use {FEWEST_AGENTS} to {MOST_AGENTS}")
    if not 1 <= options.shards <= 1024:
        raise ValueError(f"--shards {options.shards}: use 1 to 1024")
    if options.limit is not None and options.limit < 1:
        raise ValueError(f"--limit {options.limit}: use 1 or more")
    if not 1.0 <= options.pace <= 100_000.0:
        raise ValueError(f"--pace {options.pace:g}: use 1 to 100000 records a second")
    check_table_options(options)
    if options.label is not None and options.data is None:
        raise ValueError("--label goes with --data")
    for path in (options.report, options.picture):
        if path is not None and not path.absolute().parent.is_dir():
            raise ValueError(f"{path}: there is no folder {path.parent}")


def parse(words: Sequence[str] | None = None) -> Namespace:
    """Parse the options, and exit with status 2 if they are invalid."""
    about = "Agents score a Space Shuttle's telemetry while they are killed, stopped, lied to and cut off."
    return parsed("agentbus.demos.selfhealing", about, add_options, check, words)


def _faults(text: str) -> tuple[str, ...]:
    kinds = tuple(kind.strip() for kind in text.split(",") if kind.strip())
    if kinds == ("none",):
        return ()
    for kind in kinds:
        if kind not in FAULTS:
            raise ArgumentTypeError(f"no fault {kind!r}: use some of {', '.join(FAULTS)}, or none")
    if not kinds:
        raise ArgumentTypeError(f"name some of {', '.join(FAULTS)}, or none")
    return kinds
