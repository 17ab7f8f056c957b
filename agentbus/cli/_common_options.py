"""Options, argument types and subcommand support that several commands share."""

from __future__ import annotations

import json
import os
import re
import sys
from argparse import SUPPRESS, ArgumentParser, ArgumentTypeError, Namespace
from collections.abc import Callable, Coroutine, Mapping
from math import inf
from typing import Any, NamedTuple, cast

from agentbus._concurrency._interrupts import run_async
from agentbus._text._terminal_escaping import WINDOWS_JSON_HINT, listed_name, shell_command

from ._error_output import UsageError
from ._output import line, record

REALM = "default"
REALM_HELP = "the realm, which is the namespace that a group of agents shares"
IDENTITY = "AGENTBUS_IDENTITY"
"""The environment variable that names an identity file."""
_TIME = re.compile(r"(\d+(?:\.\d+)?|\.\d+) ?(ms|s|m|h|d)")
_UNITS_S = {"ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}


def add_link(parser: ArgumentParser, *, realm: str | None = REALM, realm_help: str = REALM_HELP) -> None:
    """Add ``--url``, ``--realm`` and ``--identity``. `settle` resolves them after parsing."""
    parser.add_argument(
        "--url",
        help="the broker's address: nats://[USER:PASSWORD@]HOST:PORT, tls://... or embedded://[NAME]. Put a URL "
        "with a password into AGENTBUS_URL, because other users can see command lines (default: the servers "
        "of the identity or the realm's folder, otherwise $AGENTBUS_URL, otherwise embedded://)",
    )
    default = f" (default: {realm})" if realm else ""
    parser.add_argument("--realm", help=realm_help + default)
    parser.add_argument(
        "--identity",
        metavar="FILE",
        help="the identity file to connect with; it also sets the realm and the broker (default: "
        "$AGENTBUS_IDENTITY, otherwise anonymous)",
    )
    parser.set_defaults(default_realm=realm, link=())


def add_address(parser: ArgumentParser) -> None:
    """Add ``--url`` to a command whose realm comes from a folder or an identity file."""
    parser.add_argument(
        "--url",
        help="reach the realm's servers only at this address, for example a forwarded port, as tls://HOST:PORT "
        "(default: the realm's own addresses)",
    )


def settle(arguments: Namespace) -> None:
    """Load the identity and use its realm. Store the connection options that were given in ``arguments.link``.

    Raises:
        ConfigurationError: the file does not contain an identity.
        UsageError: ``--realm`` differs from the identity's realm.
    """
    if "default_realm" not in arguments:
        return  # This command does not connect to a broker.
    given = {name: getattr(arguments, name) for name in ("identity", "url", "realm")}
    options = {name: value for name, value in given.items() if value and not (name == "url" and "@" in value)}
    arguments.link = tuple(word for name, value in options.items() for word in (f"--{name}", value))
    file = arguments.identity or os.environ.get(IDENTITY)
    arguments.identity, arguments.identity_file = None, file or None
    arguments.realm = arguments.realm or arguments.default_realm
    if not file:
        return
    from agentbus.security._node_credential_rotation import Identity

    identity = Identity.load(file)
    if given["realm"] not in (None, identity.realm):
        raise UsageError(f"the identity in {file} is of realm {identity.realm!r}. Leave out --realm")
    arguments.identity, arguments.realm = identity, identity.realm


def again(arguments: Namespace, *words: str) -> str:
    """Return a shell command with the same connection options. A URL that may contain a password is left out."""
    return shell_command("agentbus", *words, *arguments.link)


def add_heal_names(parser: ArgumentParser) -> None:
    """Add ``--heal`` to a command that has ``--agent``. `agent_names` combines the two options."""
    parser.add_argument(
        "--heal",
        action="store_true",
        help="also allow the agents that self-healing needs: membership, detection and healer",
    )


def agent_names(arguments: Namespace) -> tuple[str, ...]:
    """Return the agents that ``--agent`` and ``--heal`` name."""
    names = tuple[str, ...](arguments.agent)
    if not arguments.heal or "*" in names:
        return names
    from agentbus._healing_services import SERVICE_NAMES

    return (*names, *(name for name in SERVICE_NAMES if name not in names))


def add_types(parser: ArgumentParser) -> None:
    """Add ``--import``, ``--descriptors`` and ``--proto``, which load message types."""
    parser.add_argument(
        "--import",
        dest="modules",
        action="append",
        default=[],
        metavar="MODULE",
        help="load message types from this Python module; repeatable",
    )
    parser.add_argument(
        "--descriptors",
        action="append",
        default=[],
        metavar="FILE",
        help="load message types from this protobuf descriptor set, which 'protoc --include_imports -o FILE' writes; "
        "repeatable",
    )
    parser.add_argument(
        "--proto",
        action="append",
        default=[],
        metavar="DIR",
        help="load message types from the .proto files in this folder; repeatable",
    )


def duration(text: str, most_s: float = inf) -> float:
    """Parse a positive number of seconds, or a number with a time unit."""
    found = _TIME.fullmatch(text.strip())
    try:
        value = float(found[1]) * _UNITS_S[found[2]] if found else float(text)
    except ValueError:
        value = 0.0
    if not 0.0 < value <= most_s or value == inf:
        limit = "" if most_s == inf else ", a day at most"
        raise ArgumentTypeError(
            f"{text!r} is not a time above 0{limit}. Write seconds, such as 30, or add a unit, such as "
            "500ms, 30s, 5m or 1h"
        )
    return value


def seconds(text: str) -> float:
    """Parse a timeout of at most one day."""
    return duration(text, 86400.0)


def whole_seconds(text: str) -> int:
    """Parse a validity period, which must be a whole number of seconds."""
    value = round(duration(text), 6)
    if not value.is_integer():
        raise ArgumentTypeError(
            f"{text!r} is not a whole number of seconds. Write 3600, or add a unit, such as 30s, 5m, 1h or 7d"
        )
    return int(value)


def count(text: str) -> int:
    """Parse a positive integer."""
    if not (text.isdecimal() and text.isascii() and int(text[:18]) > 0):
        raise ArgumentTypeError(f"{text!r} is not a whole number above 0")
    return int(text[:18])


def port(text: str) -> int:
    """Parse a port number. 0 stands for any free port."""
    if not (text.isdecimal() and text.isascii() and len(text) < 6 and int(text) < 1 << 16):
        raise ArgumentTypeError(f"{text!r} is not a port. Use 1 to 65535, or 0 for any free port")
    return int(text)


def read_json(text: str, example: str = """'{"room": "hall"}'""") -> Any:
    """Parse JSON. Raises `UsageError` with the position of the mistake and the example."""
    try:
        return json.loads(text)
    except ValueError as error:
        raise UsageError(
            f"not JSON: {error}. In a shell, write it between single quotes, as in {example}{WINDOWS_JSON_HINT}"
        ) from None
    except RecursionError:
        raise UsageError("the JSON is nested too deeply to be read") from None


def look_here_too() -> None:
    """Make the modules in the working directory importable, as ``python -m`` does."""
    here = os.getcwd()
    if here not in sys.path:
        sys.path.insert(0, here)


class Subcommand(NamedTuple):
    """A subcommand such as ``agentbus realm init``, with its help text and its two functions."""

    summary: str
    configure: Callable[[ArgumentParser], None]
    execute: Callable[[Namespace], int]


def add_subcommands(parser: ArgumentParser, acts: Mapping[str, Subcommand]) -> None:
    """Add a parser for each subcommand. ``--json`` and ``--debug`` are also accepted after the subcommand."""
    choices = parser.add_subparsers(dest="act", required=True, metavar="COMMAND")
    for name, act in acts.items():
        own = choices.add_parser(name, help=act.summary, description=act.summary, allow_abbrev=False)
        act.configure(own)
        own.add_argument("--json", action="store_true", default=SUPPRESS, help="print JSON")
        own.add_argument("--debug", action="store_true", default=SUPPRESS, help="show the traceback of an error")


def tell(arguments: Namespace, told: Mapping[str, Any]) -> None:
    """Print names and values as one JSON object, or as one line each."""
    if arguments.json:
        record(told)
        return
    for name, value in told.items():
        shown = ", ".join(map(str, cast("list[object]", value))) if isinstance(value, list) else str(value)
        if shown:
            line(f"{name.replace('_', ' '):<15} {listed_name(shown)}")


def blocking(run: Callable[[Namespace], Coroutine[Any, Any, None]]) -> Callable[[Namespace], int]:
    """Turn a coroutine function into the `execute` function of a subcommand."""

    def execute(arguments: Namespace) -> int:
        run_async(run(arguments))
        return 0

    return execute
