"""List what a realm still lacks after an upgrade, each with its remedy. The command changes nothing.

It checks the settings of the streams and the versions of the nodes. With the folder of a realm with identities, it also
checks the servers' permissions, exports and configuration. The exit status is 1 if there is a finding.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from pathlib import Path

from .._common_options import add_link, seconds

TIMEOUT_S = 2.0


def configure(parser: ArgumentParser) -> None:
    """Add the command's arguments."""
    parser.add_argument(
        "folder", type=Path, nargs="?", metavar="DIR", help="the folder of a realm with identities, with offline/"
    )
    add_link(parser, realm_help="the realm to check, if DIR is not given")
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=TIMEOUT_S,
        metavar="TIME",
        help=f"how long to wait for the answers of servers and nodes (default: {TIMEOUT_S:g} s)",
    )


def execute(arguments: Namespace) -> int:
    """Run the checks and print the findings."""
    import asyncio

    from .._doctor import diagnose

    return asyncio.run(diagnose(arguments))
