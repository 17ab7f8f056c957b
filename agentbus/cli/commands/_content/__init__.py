"""Keep files and folders of any size in this user's store, and get them from other nodes.

Content has an address, which is computed from its bytes: an IPFS CID. ADDRESS may be a CID, ipfs://CID, or the URL of a
gateway, and may go on with a path in a folder: CID/photos/cat.jpg. The store is in AGENTBUS_HOME; AGENTBUS_CONTENT
names another folder.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from agentbus.errors import AgentBusError, ContentFailed

from ..._common_options import Act, add_acts, add_link, count, port, seconds
from . import _add, _car_archives, _get, _pins_and_gc, _provenance, _verify

ANY = "the realm; only what is in it counts"
LIMIT = 200
PORT = 8080


def configure(parser: ArgumentParser) -> None:
    """The command's words."""
    add_acts(parser, ACTS)


def execute(arguments: Namespace) -> int:
    """Runs the act."""
    try:
        return ACTS[arguments.act].execute(arguments)
    except (BrokenPipeError, AgentBusError):  # some of agentbus are an OSError, too
        raise
    except FileNotFoundError as error:
        raise ContentFailed(f"there is no {error.filename!r}: name a file or folder that is there") from error
    except OSError as error:
        what = f"use {error.filename!r}" if error.filename else "write to standard output"
        raise ContentFailed(f"can't {what}: {error.strerror}") from error


def _address(parser: ArgumentParser, what: str = "the address of a file or folder") -> None:
    parser.add_argument("address", metavar="ADDRESS", help=what)


def _terms(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--public", action="store_true", help="for everybody: agentbus content serve gives it to any client of IPFS"
    )
    parser.add_argument(
        "--readers",
        action="append",
        default=[],
        metavar="NAME,role:ROLE",
        help="the agents and roles that may get it; repeatable (default: all members of the realm)",
    )
    parser.add_argument(
        "--replicas", type=count, default=1, metavar="N", help="stores that are to keep it, with this one (default: 1)"
    )
    parser.add_argument(
        "--wait", type=seconds, metavar="TIME", help="wait up to so many seconds until --replicas stores have it"
    )
    add_link(parser)


def _add_words(parser: ArgumentParser) -> None:
    parser.add_argument("paths", nargs="+", metavar="PATH", help="files and folders; - for standard input")
    parser.add_argument("--hidden", action="store_true", help="also add entries whose names start with a dot")
    parser.add_argument(
        "--links",
        choices=("auto", "follow", "keep"),
        default="auto",
        help="what to do with symbolic links that lead out of a folder: auto follows those of the Hugging Face cache"
        " and leaves out the others, follow follows all, keep stores them as links (default: auto)",
    )
    parser.add_argument("--only-hash", action="store_true", help="print the addresses, and add nothing")
    parser.add_argument("--group", metavar="NAME", help="encrypt it for the present members of a group")
    parser.add_argument("--keeper", metavar="KEY", help="with --group: the public key of the group's keeper, U...")
    parser.add_argument(
        "--made-from",
        action="append",
        default=[],
        metavar="ADDRESS",
        help="an input of what is added; repeatable. agentbus content why shows them",
    )
    _terms(parser)


def _get_words(parser: ArgumentParser) -> None:
    _address(parser)
    parser.add_argument(
        "-o",
        "--output",
        metavar="PATH",
        help="the file or folder to write; PATH/ to write into a folder; - for standard output (default: write into the"
        " working folder)",
    )
    parser.add_argument(
        "--replace", action="store_true", help="make the target of -o equal to the content, and delete all else in it"
    )
    add_link(parser)


def _ls_words(parser: ArgumentParser) -> None:
    parser.add_argument("address", nargs="?", metavar="ADDRESS", help="a folder to list (default: all of the store)")
    add_link(parser, realm=None, realm_help="show this realm's content only; where to ask for a folder")


def _ls(arguments: Namespace) -> int:

    return _get.ls(arguments) if arguments.address else _pins_and_gc.ls(arguments)


def _pin_words(parser: ArgumentParser) -> None:
    _address(parser)
    add_link(parser, realm=None, realm_help="the realm, if the content is in several")


def _verify_words(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--repair",
        action="store_true",
        help="fetch damaged blocks from other stores, and recover data that is missing from the index",
    )
    add_link(parser, realm_help="the realm in which --repair asks for blocks")


def _gc_words(parser: ArgumentParser) -> None:
    pass


def _why_words(parser: ArgumentParser) -> None:
    _address(parser)
    parser.add_argument("--made-from", action="store_true", help="show what was made from it, instead of its sources")
    parser.add_argument("--envelope", action="store_true", help="print its statements as DSSE envelopes, one per line")
    parser.add_argument("--public-key", action="store_true", help="print the keys that signed them, in PEM format")
    parser.add_argument("--limit", type=count, default=LIMIT, metavar="N", help=f"lines to show (default: {LIMIT})")
    add_link(parser)


def _import_words(parser: ArgumentParser) -> None:
    parser.add_argument("file", metavar="FILE", help="the CAR file; - for standard input")
    _terms(parser)


def _export_words(parser: ArgumentParser) -> None:
    _address(parser)
    parser.add_argument(
        "-o", "--output", default="", metavar="FILE", help="the new file; - for standard output (default: CID.car)"
    )
    add_link(parser)


def _serve_words(parser: ArgumentParser) -> None:
    parser.add_argument("--host", default="127.0.0.1", help="the address to listen on (default: 127.0.0.1)")
    parser.add_argument("--port", type=port, default=PORT, help=f"0 for any free one (default: {PORT})")
    parser.add_argument(
        "--members", action="store_true", help="also give the members of the realm what they may read, over the broker"
    )
    add_link(parser)


def _run_gateway(arguments: Namespace) -> int:
    from ._serve import run  # needs the extra `web`

    return run(arguments)


ACTS = {
    "add": Act(summary="add files and folders, and print their addresses", configure=_add_words, execute=_add.add_all),
    "get": Act(summary="write a file or folder, fetched if it is not here", configure=_get_words, execute=_get.get),
    "ls": Act(summary="show what the store has, or what is in a folder", configure=_ls_words, execute=_ls),
    "pin": Act(summary="keep content, fetched if it is not here", configure=_pin_words, execute=_pins_and_gc.pin),
    "unpin": Act(
        summary="let content be removed when room is needed", configure=_pin_words, execute=_pins_and_gc.unpin
    ),
    "rm": Act(
        summary="remove content, and end all access to it on this store", configure=_address, execute=_pins_and_gc.rm
    ),
    "verify": Act(summary="check all blocks of the store", configure=_verify_words, execute=_verify.verify),
    "gc": Act(summary="remove all that is not pinned", configure=_gc_words, execute=_pins_and_gc.gc),
    "why": Act(summary="show what content was made from", configure=_why_words, execute=_provenance.why),
    "import": Act(summary="add the content of a CAR file", configure=_import_words, execute=_car_archives.read),
    "export": Act(summary="write content as a CAR file", configure=_export_words, execute=_car_archives.write),
    "serve": Act(summary="give public content to any client of IPFS", configure=_serve_words, execute=_run_gateway),
}
