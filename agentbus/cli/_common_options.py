"""What several commands ask for in the same words."""

from __future__ import annotations

import asyncio
import json
import os
import re
import sys
from argparse import SUPPRESS, ArgumentParser, ArgumentTypeError, Namespace
from collections.abc import Callable, Coroutine, Mapping
from math import inf
from typing import Any, NamedTuple, cast

from agentbus.observability._terminal import listed_name, shell_command

from ._error_output import UsageError
from ._output import line, record

REALM = "default"
IDENTITY = "AGENTBUS_IDENTITY"
"""The variable that names an identity's file."""
_TIME = re.compile(r"(\d+(?:\.\d+)?|\.\d+) ?(ms|s|m|h|d)")
_UNITS_S = {"ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}


def add_link(parser: ArgumentParser, *, realm: str | None = REALM, realm_help: str = "the realm") -> None:
    """``--url``, ``--realm`` and ``--identity``; `settle` makes of them what the command is told."""
    parser.add_argument(
        "--url",
        help="nats://[USER:PASSWORD@]HOST:PORT, tls://... or embedded://[NAME]; by default what AGENTBUS_URL says "
        "(the place for a password: others can see the words of a command), or else embedded://",
    )
    default = f" (default: {realm})" if realm else ""
    parser.add_argument("--realm", help=realm_help + default)
    parser.add_argument(
        "--identity",
        metavar="FILE",
        help="who to be: an enrolled identity, which knows its realm and where that is; by default what "
        "AGENTBUS_IDENTITY says, or else nobody in particular",
    )
    parser.set_defaults(default_realm=realm, link=())


def settle(arguments: Namespace) -> None:
    """Reads the identity, whose realm is the command's, and keeps in ``link`` which words were given.

    Raises:
        ConfigurationError: there is no identity in that file.
        UsageError: the realm that was named is not the identity's.
    """
    if "default_realm" not in arguments:
        return  # a command that asks nobody
    given = {name: getattr(arguments, name) for name in ("identity", "url", "realm")}
    told = {name: value for name, value in given.items() if value and not (name == "url" and "@" in value)}
    arguments.link = tuple(word for name, value in told.items() for word in (f"--{name}", value))
    file = arguments.identity or os.environ.get(IDENTITY)
    arguments.identity = None
    arguments.realm = arguments.realm or arguments.default_realm
    if not file:
        return
    from agentbus.security._identity import Identity

    identity = Identity.load(file)
    if given["realm"] not in (None, identity.realm):
        raise UsageError(f"the identity in {file} is of realm {identity.realm!r}: leave --realm away")
    arguments.identity, arguments.realm = identity, identity.realm


def again(arguments: Namespace, *words: str) -> str:
    """A command for the same realm, as a shell takes it. A URL that may hold a password is not told again."""
    return shell_command("agentbus", *words, *arguments.link)


def add_types(parser: ArgumentParser) -> None:
    """``--import``, ``--descriptors`` and ``--proto``: where message types are known from."""
    parser.add_argument(
        "--import",
        dest="modules",
        action="append",
        default=[],
        metavar="MODULE",
        help="a Python module whose message types to know, examples.climate.v1.climate_pb2 say; repeatable",
    )
    parser.add_argument(
        "--descriptors",
        action="append",
        default=[],
        metavar="FILE",
        help="a descriptor set (protoc --include_imports -o FILE) whose types to know; repeatable",
    )
    parser.add_argument(
        "--proto", action="append", default=[], metavar="DIR", help="a folder of .proto files to know; repeatable"
    )


def duration(text: str, most_s: float = inf) -> float:
    """Seconds above 0: a number, or one with its unit."""
    found = _TIME.fullmatch(text.strip())
    try:
        value = float(found[1]) * _UNITS_S[found[2]] if found else float(text)
    except ValueError:
        value = 0.0
    if not 0.0 < value <= most_s or value == inf:
        limit = "" if most_s == inf else ", a day at most"
        raise ArgumentTypeError(
            f"{text!r} is no time above 0{limit}: write seconds, as 30, or a unit, as 500ms, 30s, 5m or 1h"
        )
    return value


def seconds(text: str) -> float:
    """A time to wait: the same, at most a day."""
    return duration(text, 86400.0)


def whole_seconds(text: str) -> int:
    """A time of validity: the same, without a fraction of a second."""
    value = round(duration(text), 6)
    if not value.is_integer():
        raise ArgumentTypeError(f"{text!r} is no whole number of seconds: write 3600, or a unit, as 30s, 5m, 1h or 7d")
    return int(value)


def count(text: str) -> int:
    """A positive whole number."""
    if not (text.isdecimal() and text.isascii() and int(text[:18]) > 0):
        raise ArgumentTypeError(f"{text!r} is not a whole number above 0")
    return int(text[:18])


def port(text: str) -> int:
    """A port, 0 for any free one."""
    if not (text.isdecimal() and text.isascii() and len(text) < 6 and int(text) < 1 << 16):
        raise ArgumentTypeError(f"{text!r} is not a port: 1 to 65535, or 0 for any free one")
    return int(text)


def read_json(text: str, example: str = """'{"room": "hall"}'""") -> Any:
    """The value that a JSON text says. Raises `UsageError` with the place where it goes wrong, and the example."""
    try:
        return json.loads(text)
    except ValueError as error:
        raise UsageError(f"not JSON: {error}: in a shell, write it between single quotes, {example}") from None
    except RecursionError:
        raise UsageError("not JSON that can be read: it is nested too deeply") from None


def look_here_too() -> None:
    """Modules of the working folder can be imported, as with ``python -m``."""
    here = os.getcwd()
    if here not in sys.path:
        sys.path.insert(0, here)


class Act(NamedTuple):
    """One of a command's commands: what it does, its words, and what runs it."""

    summary: str
    configure: Callable[[ArgumentParser], None]
    execute: Callable[[Namespace], int]


def add_acts(parser: ArgumentParser, acts: Mapping[str, Act]) -> None:
    """The words of each; ``--json`` and ``--debug`` may stand behind them, too."""
    choices = parser.add_subparsers(dest="act", required=True, metavar="COMMAND")
    for name, act in acts.items():
        own = choices.add_parser(name, help=act.summary, description=act.summary, allow_abbrev=False)
        act.configure(own)
        own.add_argument("--json", action="store_true", default=SUPPRESS, help="for programs: JSON")
        own.add_argument("--debug", action="store_true", default=SUPPRESS, help="show the traceback of an error")


def tell(arguments: Namespace, told: Mapping[str, Any]) -> None:
    """Shows names and values: JSON, or a line each."""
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
        asyncio.run(run(arguments))
        return 0

    return execute
