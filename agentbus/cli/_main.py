"""Which commands there are, and how each is run: its words parsed, its errors told in one line.

Exit status: 0 done; 1 an `AgentBusError`; 2 wrong usage; 130 Ctrl-C; 141 nobody reads the output any more.
"""

from __future__ import annotations

import os
import sys

from agentbus import __version__
from agentbus.errors import AgentBusError, meant

from ._error_output import UsageError, not_installed, print_traceback, report

TYPE_CHECKING = False  # see `agentbus`
if TYPE_CHECKING:
    from argparse import ArgumentParser, Namespace
    from collections.abc import Callable, Sequence

COMMANDS = {
    "new": "write a project to start from: an agent and its tests",
    "demo": "run a demo: agents watch telemetry, repair their network, learn, or talk",
    "run": "host agents until SIGTERM or Ctrl-C",
    "server": "run a nats-server in the foreground",
    "realm": "make a realm, where the broker knows who is who; change its keys",
    "identity": "make identities, have them enrolled, change and revoke them",
    "ps": "show who is there: agents, their rates and failures",
    "members": "show which nodes are alive, and which are not",
    "doctor": "list what a realm still lacks after an upgrade, each with its remedy",
    "heal": "show what was done about faults, or what would be",
    "dead": "show durable events that were given up, and give them back",
    "approve": "show the calls that wait for a person, and say yes or no",
    "budget": "show what language models have cost, and free what was reserved",
    "session": "show and delete what agents remember of their conversations",
    "learning": "list the saved runs of federated learning, and give up a run",
    "audit": "verify, prove and show a log that can't be rewritten",
    "why": "show what caused a message, or who did a job, and why",
    "call": "ask an agent, in JSON",
    "load": "test how many messages agents can take",
    "tap": "show messages as they travel",
    "content": "keep files of any size, share them and get them",
    "detect": "score the records of a file: which are abnormal",
    "proto": "compile .proto files to Python, or write those of agents",
}
"""Every command and what it does. A new one is one line here and a module of its name in `commands`."""

INTERRUPTED = 130
UNREAD = 141

USAGE = "agentbus [--help] [--version] COMMAND ..."
_OVERVIEW = """usage: {usage}

Networks of agents over NATS.

options:
  -h, --help  show this help message and exit
  --version   show program's version number and exit

commands:
{commands}

'agentbus COMMAND --help' tells more of one. AGENTBUS_URL says where the broker is, unless --url does; by default it is
the nats-server that the programs of this user share, started when it is needed. AGENTBUS_IDENTITY names an identity's
file, unless --identity does: it says who to be, in which realm, and where that is. A TIME is in seconds, or has a
unit: 500ms, 30s, 5m, 1h or 7d.
"""


def main(words: Sequence[str] | None = None) -> int:
    """Runs the command that `words` say, by default the process's; returns the exit status."""
    words = sys.argv[1:] if words is None else words
    for stream in (sys.stdout, sys.stderr):
        if reconfigure := getattr(stream, "reconfigure", None):
            reconfigure(errors="backslashreplace")  # a name that the terminal's encoding lacks is no reason to fail
    try:
        return _guarded(words)
    except KeyboardInterrupt:
        return INTERRUPTED
    except BrokenPipeError:
        _stop_writing()
        return UNREAD
    except Exception as error:  # A traceback can contain text from other machines, so it passes the filter too.
        print_traceback(error)
        return 1


def _guarded(words: Sequence[str]) -> int:
    try:
        if told := _told_at_once(words):
            print(told)
            sys.stdout.flush()
            return 0
        execute, arguments = parse(words)
        status = execute(arguments)
    except SystemExit as ended:  # argparse: help was shown, or wrong usage told
        status = ended.code if isinstance(ended.code, int) else 1
    except (AgentBusError, ModuleNotFoundError) as error:
        told = error if isinstance(error, AgentBusError) else not_installed(error)
        if told is None:
            raise
        if "--debug" in words:
            print_traceback(error)
        report(told, as_json="--json" in words)
        status = 2 if isinstance(error, UsageError) else 1
    sys.stdout.flush()  # here, where a reader that has gone is not an error
    return status


def parse(words: Sequence[str]) -> tuple[Callable[[Namespace], int], Namespace]:
    """The command's function and its arguments. Only that command's module is imported."""
    from argparse import ArgumentParser
    from importlib import import_module

    from ._common_options import settle

    name = words[0] if words else ""
    if name not in COMMANDS:
        if hint := meant(name, COMMANDS):
            raise UsageError(f"there is no command {name!r}{hint}")
        _words().parse_args(words)
        raise UsageError("which command? See agentbus --help")
    command, rest = import_module(f"agentbus.cli.commands._{name}"), words[1:]
    if rest and rest[0] in getattr(command, "MORE", ()):
        name, rest = f"{name} {rest[0]}", rest[1:]
        command = import_module(f"agentbus.cli.commands._{name.replace(' ', '_')}")
    description = command.__doc__ or name
    summary, _, more = description.strip().partition("\n")
    parser = ArgumentParser(prog=f"agentbus {name}", description=" ".join([summary, *more.split()]), allow_abbrev=False)
    command.configure(parser)
    parser.add_argument("--json", action="store_true", help="for programs: JSON, one object a line")
    parser.add_argument("--debug", action="store_true", help="show the traceback of an error")
    arguments = parser.parse_args(rest)
    settle(arguments)
    return command.execute, arguments


def _told_at_once(words: Sequence[str]) -> str:
    """What is said without a parser, whose import takes longer than all else: the overview and the version."""
    match words[:1]:
        case ["--help" | "-h"]:
            listed = "\n".join(f"  {name:<8} {summary}" for name, summary in COMMANDS.items())
            return _OVERVIEW.format(usage=USAGE, commands=listed).rstrip()
        case ["--version"]:
            return f"agentbus {__version__}"
        case _:
            return ""


def _words() -> ArgumentParser:
    """The parser of words that begin with no command: it says what is wrong with them."""
    from argparse import SUPPRESS, ArgumentParser

    parser = ArgumentParser(prog="agentbus", usage=USAGE, add_help=False, allow_abbrev=False)
    parser.add_argument("command", choices=list(COMMANDS), metavar="COMMAND", help=SUPPRESS)
    parser.add_argument("arguments", nargs="*", metavar="...", help=SUPPRESS)
    return parser


def _stop_writing() -> None:
    """Whoever read has gone: lets Python flush into nothing, instead of complaining at the exit."""
    nothing = os.open(os.devnull, os.O_WRONLY)
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except BrokenPipeError:
            os.dup2(nothing, stream.fileno())
    os.close(nothing)
