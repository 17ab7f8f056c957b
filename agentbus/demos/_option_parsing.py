"""Parse the options of a demo that runs with ``python -m``."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import Callable, Sequence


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
