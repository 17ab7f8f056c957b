"""Keep files and folders of any size in your local content store, and download them from other nodes.

ADDRESS is computed from the content's bytes. It can be an IPFS CID, ipfs://CID or an IPFS gateway's URL, and can end
with a path, as in CID/photos/cat.jpg.

The store is in $AGENTBUS_CONTENT, or else in $AGENTBUS_HOME.

A broker is needed only to fetch content, for 'serve --members', and for 'add' with --wait or --group.

'get' names its output after the last part of ADDRESS, and writes it into the current folder or '-o FOLDER/'. The slash
is optional if you get a file and FOLDER exists. Any other -o is the output path. An existing file with different
content is replaced only if -o names it, or with -o and --replace.

'ls' marks the replicas that this store holds as 'for others'. 'gc' also removes what failed operations have left
behind, but keeps the large messages of the last hour. 'verify' exits with status 1 if a problem remains.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from agentbus._concurrency._platform import require_unix
from agentbus.errors import AgentBusError, ContentFailed

from ..._common_options import Subcommand, add_link, add_subcommands, count, port, seconds
from . import _add, _car_archives, _get, _pins_and_gc, _provenance, _verify

LIMIT = 200
PORT = 8080


def configure(parser: ArgumentParser) -> None:
    add_subcommands(parser, ACTS)


def execute(arguments: Namespace) -> int:
    """Run the subcommand, and convert file errors to `ContentFailed`."""
    require_unix("agentbus content")
    try:
        return ACTS[arguments.act].execute(arguments)
    except BrokenPipeError, AgentBusError:  # Some agentbus errors are also an OSError.
        raise
    except FileNotFoundError as error:
        raise ContentFailed(f"there is no {error.filename!r}. Give the path of an existing file or folder") from error
    except OSError as error:
        what = f"use {error.filename!r}" if error.filename else "write to standard output"
        raise ContentFailed(f"can't {what}: {error.strerror}") from error


def _address(parser: ArgumentParser, what: str = "the address of a file or folder") -> None:
    parser.add_argument("address", metavar="ADDRESS", help=what)


def _terms(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--public",
        action="store_true",
        help="let 'agentbus content serve' offer the content to any IPFS client",
    )
    parser.add_argument(
        "--readers",
        action="append",
        default=[],
        metavar="NAME,role:ROLE",
        help="the agents and roles that may read the content; repeatable (default: all agents and operators)",
    )
    parser.add_argument(
        "--replicas",
        type=count,
        default=1,
        metavar="N",
        help="the number of stores that hold a copy, including yours (default: 1)",
    )
    parser.add_argument(
        "--wait",
        type=seconds,
        metavar="TIME",
        help="wait up to this long until the copies requested by --replicas exist",
    )
    add_link(parser)


def _add_words(parser: ArgumentParser) -> None:
    parser.add_argument("paths", nargs="+", metavar="PATH", help="the files and folders to add; - reads standard input")
    parser.add_argument("--hidden", action="store_true", help="also add entries whose names start with a dot")
    parser.add_argument(
        "--links",
        choices=("auto", "follow", "keep"),
        default="auto",
        help="what to do with symbolic links that point outside the folder. 'auto': skip the links, but follow those "
        "of the Hugging Face cache. 'follow': add their targets. 'keep': store the links themselves (default: auto)",
    )
    parser.add_argument("--only-hash", action="store_true", help="print the addresses without adding anything")
    parser.add_argument("--group", metavar="NAME", help="encrypt the content for the current members of this group")
    parser.add_argument(
        "--keeper",
        metavar="KEY",
        help="with --group: the public key (U...) of the group's GroupKeeper",
    )
    parser.add_argument(
        "--made-from",
        action="append",
        default=[],
        metavar="ADDRESS",
        help="record this content as a source, for 'agentbus content why'; repeatable",
    )
    _terms(parser)


def _get_words(parser: ArgumentParser) -> None:
    _address(parser)
    parser.add_argument(
        "-o",
        "--output",
        metavar="PATH",
        help="the file or folder to write, or '-' for standard output (default: write into the current folder)",
    )
    parser.add_argument(
        "--replace",
        action="store_true",
        help="make the --output path an exact copy of the content, and delete all other files under that path",
    )
    add_link(parser)


def _ls_words(parser: ArgumentParser) -> None:
    parser.add_argument(
        "address", nargs="?", metavar="ADDRESS", help="the address of a folder to list (default: list the whole store)"
    )
    add_link(
        parser,
        realm=None,
        realm_help="list only this realm's content and recovered content, or download a missing folder from this realm",
    )


def _ls(arguments: Namespace) -> int:

    return _get.ls(arguments) if arguments.address else _pins_and_gc.ls(arguments)


def _pin_words(parser: ArgumentParser) -> None:
    _address(parser)
    add_link(parser, realm=None, realm_help="the realm to use if the content belongs to several realms")


def _verify_words(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--repair",
        action="store_true",
        help="replace damaged blocks with copies from other stores, and re-index stored data that the store's index "
        "does not list",
    )
    add_link(parser, realm_help="the realm from which --repair fetches blocks")


def _gc_words(parser: ArgumentParser) -> None:
    pass


def _why_words(parser: ArgumentParser) -> None:
    _address(parser)
    parser.add_argument("--made-from", action="store_true", help="show what was made from this content instead")
    parser.add_argument(
        "--envelope",
        action="store_true",
        help="print the provenance statements in the DSSE format (Dead Simple Signing Envelope), one per line",
    )
    parser.add_argument(
        "--public-key",
        action="store_true",
        help="print the public keys that signed the provenance statements, in PEM format",
    )
    parser.add_argument(
        "--limit",
        type=count,
        default=LIMIT,
        metavar="N",
        help=f"the maximum number of lines to show (default: {LIMIT})",
    )
    add_link(parser)


def _import_words(parser: ArgumentParser) -> None:
    parser.add_argument("file", metavar="FILE", help="the CAR file to import; - reads standard input")
    _terms(parser)


def _export_words(parser: ArgumentParser) -> None:
    _address(parser)
    parser.add_argument(
        "-o",
        "--output",
        default="",
        metavar="FILE",
        help="the CAR file to write; - writes to standard output (default: CID.car)",
    )
    add_link(parser)


def _serve_words(parser: ArgumentParser) -> None:
    parser.add_argument("--host", default="127.0.0.1", help="the address to listen on (default: 127.0.0.1)")
    parser.add_argument(
        "--port", type=port, default=PORT, help=f"the port to listen on; 0 picks a free port (default: {PORT})"
    )
    parser.add_argument(
        "--members",
        action="store_true",
        help="also serve content through the broker to the realm's members that may read it",
    )
    add_link(parser)


def _run_gateway(arguments: Namespace) -> int:
    from ._serve import run  # needs the extra `web`

    return run(arguments)


ACTS = {
    "add": Subcommand(
        summary="add files and folders, and print their addresses", configure=_add_words, execute=_add.add_all
    ),
    "get": Subcommand(
        summary="save a file or folder to disk, and download it first if necessary",
        configure=_get_words,
        execute=_get.get,
    ),
    "ls": Subcommand(
        summary="list the content of the store, or the entries of a folder", configure=_ls_words, execute=_ls
    ),
    "pin": Subcommand(
        summary="protect content from garbage collection, and download it if necessary",
        configure=_pin_words,
        execute=_pins_and_gc.pin,
    ),
    "unpin": Subcommand(
        summary="allow content to be removed when the store needs space",
        configure=_pin_words,
        execute=_pins_and_gc.unpin,
    ),
    "rm": Subcommand(
        summary="remove content from this store, and stop serving it", configure=_address, execute=_pins_and_gc.rm
    ),
    "verify": Subcommand(
        summary="check every block of the store for damage", configure=_verify_words, execute=_verify.verify
    ),
    "gc": Subcommand(summary="remove all content that is not pinned", configure=_gc_words, execute=_pins_and_gc.gc),
    "why": Subcommand(
        summary="show the sources that content was made from (its provenance)",
        configure=_why_words,
        execute=_provenance.why,
    ),
    "import": Subcommand(
        summary="add the content of a CAR file (an IPFS archive)", configure=_import_words, execute=_car_archives.read
    ),
    "export": Subcommand(
        summary="write content to a CAR file (an IPFS archive)", configure=_export_words, execute=_car_archives.write
    ),
    "serve": Subcommand(
        summary="serve public content to IPFS clients over HTTP", configure=_serve_words, execute=_run_gateway
    ),
}
