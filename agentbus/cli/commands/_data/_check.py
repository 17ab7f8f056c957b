"""``agentbus data check``, which shows an owner how a file is read, and the options for reading a list."""

from __future__ import annotations

from argparse import ArgumentParser, BooleanOptionalAction, Namespace
from dataclasses import asdict

from agentbus.data import Terms
from agentbus.data._csv_file import CsvFormat, Summary
from agentbus.data._private_table import read_any, read_list, read_table

from ... import _output as output
from ..._common_options import Subcommand, count
from ..._error_output import UsageError

VCF_ENDINGS = (".vcf", ".vcf.gz", ".vcf.bgz")


def add_format(parser: ArgumentParser) -> None:
    """Add the options for reading a list."""
    add = parser.add_argument_group("reading a list", "A table has these settings in its terms.").add_argument
    add("--encoding", metavar="NAME", help="the file's encoding, such as cp1250 (default: UTF-8)")
    add("--header", type=count, metavar="LINE", help="the number of the header's line (default: search for it)")
    add(
        "--missing",
        action="append",
        metavar="TEXT",
        help="a cell value to treat as missing; repeatable (NULL, NA, #N/A and similar words also count as missing, "
        "unless you add --missing '')",
    )
    add(
        "--one-row-per-line",
        action=BooleanOptionalAction,
        help="refuse line breaks in cells, so that a stray quotation mark cannot hide other rows (default: refuse)",
    )


def format_of(arguments: Namespace) -> CsvFormat:
    """Return the settings that the options of `add_format` give."""
    one_row_per_line = arguments.one_row_per_line is not False
    return CsvFormat.of(arguments.encoding, arguments.header, arguments.missing, one_row_per_line)


def terms_of(arguments: Namespace) -> Terms:
    """Load the terms of a table, and refuse the options that belong into them."""
    for name in format_of(arguments).given:
        raise UsageError(f"--{name.replace('_', '-')} does not apply to a table. Set `{name}` in the terms")
    return Terms.load(arguments.terms)


def _configure(parser: ArgumentParser) -> None:
    parser.add_argument("file", metavar="FILE", help="the CSV file of a table or a list")
    use = parser.add_mutually_exclusive_group()
    use.add_argument("--terms", metavar="FILE", help="for a table: the TOML file with the terms")
    use.add_argument("--column", metavar="NAME", help="for a list: the column with the entries")
    add_format(parser)


def _summary(arguments: Namespace) -> Summary:
    if arguments.file.lower().endswith(VCF_ENDINGS):
        raise UsageError("this command reads only CSV files. agentbus data serve checks a VCF file when it starts")
    if arguments.terms:
        return read_table(arguments.file, terms_of(arguments)).summary
    if arguments.column:
        return read_list(arguments.file, arguments.column, format_of(arguments))[1]
    output.note("each row counts as a person, and no bounds are checked. Give --terms or --column for a full check")
    return read_any(arguments.file, format_of(arguments))


def _execute(arguments: Namespace) -> int:
    summary = _summary(arguments)
    if arguments.json:
        output.record(asdict(summary))
        return 0
    output.line(f"encoding: {summary.encoding}\nheader: line {summary.header}")
    output.line(f"people: {summary.people:,} in {summary.rows:,} rows")
    headings = ("COLUMN", "MISSING", "OUT OF BOUNDS", "IN NO CATEGORY")
    rows = [[" ".join(name.split()), *map(str, asdict(each).values())] for name, each in summary.columns.items()]
    width = len(headings) if arguments.terms else 2  # Only terms have bounds and categories.
    output.table(headings[:width], [row[:width] for row in rows], headings[1:width])
    for example in summary.examples:
        output.line(f"compared as: {example}")
    for warning in summary.warnings:
        output.note(f"warning: {warning}")
    return 0


CHECK = Subcommand("show how a table or a list is read, without serving it", _configure, _execute)
