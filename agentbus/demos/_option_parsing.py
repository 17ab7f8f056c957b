"""Parse the options of a demo that runs with ``python -m``."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import Callable, Sequence


def add_table_options(parser: ArgumentParser) -> None:
    """Add the options for reading the file of ``--data``."""
    parser.add_argument(
        "--encoding", metavar="NAME", help="with --data: the file's encoding, such as cp1252 (default: UTF-8)"
    )
    parser.add_argument(
        "--decimal",
        default="",
        choices=[".", ","],
        metavar="MARK",
        help="with --data: the decimal mark, . or , (default: the mark of the first unambiguous number)",
    )


def check_table_options(options: Namespace) -> None:
    """Raise `ValueError` if an option of `add_table_options` is given without a file."""
    if (options.encoding or options.decimal) and options.data is None:
        raise ValueError("--encoding and --decimal can only be used with --data")


def parsed(
    module: str,
    description: str,
    add_options: Callable[[ArgumentParser], None],
    check: Callable[[Namespace], None],
    words: Sequence[str] | None,
) -> Namespace:
    """Parse a demo's options. Exit with status 2 if `check` raises `ValueError`."""
    parser = ArgumentParser(prog=f"python -m {module}", description=description, allow_abbrev=False)
    add_options(parser)
    parser.add_argument("--json", action="store_true", help="print the result as JSON, and nothing else")
    options = parser.parse_args(words)
    try:
        check(options)
    except ValueError as error:
        parser.error(str(error))
    return options
