"""Verify and show an audit log in a folder, offline.

verify: compares the whole log with its checkpoint and with the witnesses'; names the first altered record. prove:
prints a proof that a record is in the log, which anybody can check. show: prints records, oldest first; with --about
what led to a message, and what followed from it. tail: prints the newest records, with --follow also new ones as a
checkpoint covers them. Altered records are not shown, but named. The exit status is 1 if anything is wrong.
"""

from __future__ import annotations

from argparse import ArgumentParser, ArgumentTypeError, Namespace

from ..._common_options import add_types, count
from ..._error_output import UsageError
from ._chain_search import show_chain
from ._verification import prove, show, tail, verify_folder

SHOWN = 20
MOST = 1000


def configure(parser: ArgumentParser) -> None:
    """The command's words."""
    parser.add_argument("what", choices=["verify", "prove", "show", "tail"], help="what to do")
    parser.add_argument("folder", metavar="DIR", help="the log's folder")
    parser.add_argument("index", nargs="?", type=_index, metavar="INDEX", help="prove, show: the record's number")
    parser.add_argument(
        "--key",
        dest="keys",
        action="append",
        default=[],
        metavar="KEY",
        help="the log's verifier key, or a witness's, as name+id+base64, or a file of them, one a line; "
        "repeatable. Without the log's, signatures are not verified",
    )
    parser.add_argument(
        "--checkpoint",
        dest="checkpoints",
        action="append",
        default=[],
        metavar="FILE",
        help="verify: a checkpoint from a witness; repeatable",
    )
    parser.add_argument(
        "--quorum",
        type=count,
        metavar="N",
        help="verify: how many witnesses must have cosigned the checkpoint in the folder (default: all whose keys "
        "are given)",
    )
    parser.add_argument(
        "-n",
        dest="count",
        type=count,
        metavar="N",
        help=f"show, tail: records (default: {SHOWN}; with --about {MOST:,} messages)",
    )
    parser.add_argument(
        "--about",
        metavar="ID",
        help="show: the message of that id, what led to it, and what followed from it, as agentbus why does",
    )
    parser.add_argument("--follow", action="store_true", help="tail: go on, until Ctrl-C")
    add_types(parser)


def execute(arguments: Namespace) -> int:
    """Reads, and prints."""

    if arguments.index is not None and arguments.what not in ("prove", "show"):
        raise UsageError(f"{arguments.what} takes no INDEX: agentbus audit {arguments.what} DIR")
    if (arguments.checkpoints or arguments.quorum) and arguments.what != "verify":
        raise UsageError("--checkpoint and --quorum go with verify: agentbus audit verify DIR --checkpoint FILE")
    if arguments.follow and arguments.what != "tail":
        raise UsageError("--follow goes with tail: agentbus audit tail DIR --follow")
    if arguments.about and (arguments.what != "show" or arguments.index is not None):
        raise UsageError("--about goes with show, without INDEX: agentbus audit show DIR --about ID")
    arguments.count = arguments.count or (MOST if arguments.about else SHOWN)
    match arguments.what:
        case "verify":
            return verify_folder(arguments)
        case "prove":
            if arguments.index is None:
                raise UsageError("prove which record? agentbus audit prove DIR INDEX")
            return prove(arguments)
        case "show":
            if not arguments.about:
                return show(arguments)

            return show_chain(arguments)
        case _:
            return tail(arguments)


def _index(text: str) -> int:
    if not (text.isdecimal() and text.isascii() and len(text) < 19):
        raise ArgumentTypeError(f"{text!r} is not a record's number, from 0")
    return int(text)
