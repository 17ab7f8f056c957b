"""``agentbus data serve``, which runs the owner of a table, a list or a cohort."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import Sequence

from agentbus.agents._agent import Agent
from agentbus.data import GenomeOwner, ListOwner, TableOwner
from agentbus.data._csv_file import FORMAT_SETTINGS
from agentbus.data._genome_owner import LEAST
from agentbus.observability._log_setup import configure as configure_logs
from agentbus.runtime._run_entry_point import host, on_best_loop

from ..._broker_connection import CommandNode
from ..._common_options import Subcommand, add_link, count
from ..._error_output import UsageError
from ..._output import record
from ._check import VCF_ENDINGS, add_format, format_of, terms_of

_OPTIONS = (
    "terms",
    "column",
    "asker",
    "most",
    "folder",
    "new",
    "assembly",
    "least",
    "ranges",
    "cache",
    *FORMAT_SETTINGS,
)
"""The options that apply to only some kinds of data."""


def _configure(parser: ArgumentParser) -> None:
    parser.add_argument(
        "file",
        nargs="+",
        metavar="FILE",
        help="a table, a list, or one or more VCF files with genomes",
    )
    parser.add_argument(
        "--terms",
        metavar="FILE",
        help="for a table: the TOML file with the terms, which set who may ask, which columns may be queried, and "
        "the privacy budget",
    )
    parser.add_argument("--column", metavar="NAME", help="for a list: the column with the entries")
    parser.add_argument(
        "--most",
        type=count,
        metavar="N",
        help="for a list: how many entries each asker may check against your list in total",
    )
    parser.add_argument("--assembly", metavar="NAME", help="for a VCF file: its reference genome, such as GRCh37")
    parser.add_argument(
        "--least",
        type=count,
        metavar="N",
        help=f"for a VCF file: report that an allele is present only if at least N samples carry it (default: {LEAST})",
    )
    parser.add_argument(
        "--ranges",
        action="store_true",
        help="for a VCF file: also answer range and bracket queries, with which an asker can list all alleles that "
        "have enough carriers",
    )
    parser.add_argument(
        "--cache",
        metavar="FOLDER",
        help="for a VCF file: the private folder that saves reading an unchanged file again (default: genomes in "
        "$AGENTBUS_HOME)",
    )
    parser.add_argument(
        "--asker",
        action="append",
        metavar="NAME",
        help="for a list or a VCF file: the name of an asker that may send queries; repeatable",
    )
    parser.add_argument(
        "--folder",
        metavar="FOLDER",
        help="for a table or a list: the folder that records how much of the budget the askers have spent",
    )
    parser.add_argument(
        "--new",
        action="store_true",
        help="allow --folder to be missing or empty; use this option for the first start only. Existing records are "
        "never reset",
    )
    parser.add_argument(
        "--name",
        help="the owner's name, which askers give with --to; it is also the node's name (default: the identity's name)",
    )
    add_format(parser)
    add_link(parser)


def _owner(arguments: Namespace) -> Agent:
    """Create the owner for the kind of data that the arguments describe."""
    file, *more = arguments.file
    if arguments.assembly or file.lower().endswith(VCF_ENDINGS):
        _check_options(arguments, "a VCF file", required=("assembly", "asker"), optional=("least", "ranges", "cache"))
        return GenomeOwner(
            arguments.file,
            assembly=arguments.assembly,
            askers=arguments.asker,
            least=arguments.least or LEAST,
            ranges=arguments.ranges,
            cache=arguments.cache,
        )
    if more:
        raise UsageError("a table or a list is one file. Join the files, or start an owner for each")
    optional = ("new", *FORMAT_SETTINGS)
    if arguments.column and not arguments.terms:
        _check_options(arguments, "a list", required=("column", "asker", "most", "folder"), optional=optional)
        return ListOwner(
            file,
            column=arguments.column,
            askers=arguments.asker,
            most=arguments.most,
            folder=arguments.folder,
            new=arguments.new,
            **format_of(arguments).given,
        )
    _check_options(arguments, "a table", required=("terms", "folder"), optional=optional)
    return TableOwner(file, terms_of(arguments), folder=arguments.folder, new=arguments.new)


def _check_options(arguments: Namespace, kind: str, *, required: Sequence[str], optional: Sequence[str]) -> None:
    if missing := [f"--{name}" for name in required if not getattr(arguments, name)]:
        raise UsageError(f"serving {kind} needs {' and '.join(missing)}. See agentbus data serve --help")
    for name in _OPTIONS:
        if _is_given(arguments, name) and name not in (*required, *optional):
            raise UsageError(f"--{name.replace('_', '-')} does not apply to {kind}. Leave it out")


def _is_given(arguments: Namespace, name: str) -> bool:
    value = getattr(arguments, name)
    return value is not None if name == "one_row_per_line" else bool(value)


def _execute(arguments: Namespace) -> int:
    if not arguments.name and arguments.identity is None:
        raise UsageError("askers need a name for this owner. Give --name or --identity")
    owner = _owner(arguments)
    configure_logs("info", json=True if arguments.json else None)
    on_best_loop(_host(arguments, owner))
    return 0


async def _host(arguments: Namespace, owner: Agent) -> None:
    node = CommandNode(
        arguments.url, realm=arguments.realm, name=arguments.name, identity=arguments.identity, agents=[owner]
    )

    def started() -> None:
        if arguments.json:
            record({"node": node.name, "realm": node.subjects.realm, "agents": list(node.cells)})

    await host(node, started)


SERVE = Subcommand("answer questions about a private file until SIGTERM or Ctrl-C", _configure, _execute)
