"""Score a file of timestamp,value as a stream: how abnormal is each record, given those before it?

The header line names the columns; lines above it are skipped. A timestamp is a date and time (2014-04-01 00:00:00;
without a zone it is UTC) or a number of seconds. Written is a row timestamp,value,score for each record, as it is read;
a score is from 0, as expected, to 1. A record without a value scores 0. Further columns play no part, unless --columns
names them, by name or by place, from 1. Standard error tells how the file was understood. A line may have 16,777,216
characters. Standard input and pipes may be endless.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

NAMES = "default, best, range, mean-range, day-range, ewma, entropy, half-space-trees, river-gaussian"


def configure(parser: ArgumentParser) -> None:
    """The command's words."""
    parser.add_argument("file", metavar="FILE.csv", help="the file; - for standard input")
    parser.add_argument("--detector", default="default", metavar="NAME", help=f"{NAMES} (default: default)")
    parser.add_argument(
        "--columns", default="value", metavar="A,B", help="the columns with values, scored together (default: value)"
    )
    parser.add_argument(
        "--time", default="timestamp", metavar="COLUMN", help="the column with the time (default: timestamp)"
    )
    parser.add_argument("--dates", default="", choices=["day-first", "month-first"], help="what 03/07/2014 means")
    parser.add_argument(
        "--unit",
        default="",
        choices=["s", "ms", "us", "ns"],
        help="of timestamps that are numbers (default: by their size)",
    )
    parser.add_argument("--out", metavar="FILE", help="where to write (default: standard output)")


def execute(arguments: Namespace) -> int:
    """Reads, scores, writes."""
    from .._detect._scoring import detect

    detect(arguments)
    return 0
