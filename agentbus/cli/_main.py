"""The table of commands, and the entry point that parses arguments and reports errors.

The exit status is 0 on success, 1 for an `AgentBusError`, 2 for wrong usage, 130 after Ctrl-C, and 141 if standard
output was closed.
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

COMMAND_GROUPS = {
    "Build and run agents": {
        "new": "create a starter project with an agent and its tests",
        "demo": "run a demo: anomaly detection, self-healing, learning or a team",
        "run": "run agents until SIGTERM or Ctrl-C",
        "call": "send a JSON request to an agent and print the reply",
        "proto": "compile .proto files to Python, or export the agents' message types",
        "load": "run a load test against agents",
        "gateway": "serve agents over MCP, A2A, the OpenAI chat API and plain HTTP",
        "mcp": "serve agents as an MCP server on standard input and output",
    },
    "Set up servers and realms": {
        "server": "run a nats-server in the foreground",
        "cluster": "show servers, replicas and lag; add replicas or enlarge a stream",
        "site": "set up a central hub server, and sites that keep working offline",
        "realm": "create and manage a secure realm, where every node has an identity",
        "identity": "create, enroll, rotate and revoke the identities of nodes",
        "backup": "save the stored data of a running realm in a file",
        "restore": "restore a backup on new, empty servers",
    },
    "Inspect and repair a running realm": {
        "ps": "list the running agents with their message rates and failures",
        "handlers": "show the running handlers of an agent, and where they wait",
        "members": "list the nodes and show which of them are alive",
        "dashboard": "serve a web page with problems, nodes, conversations and history",
        "tap": "print messages live as they pass through the broker",
        "why": "trace the causes of a message, or show how a job was awarded",
        "doctor": "check a realm after an upgrade, and show how to fix each problem",
        "heal": "show the self-healing log, or preview the actions for a fault",
        "show": "show what happened to a turn, a request or an entity's key",
        "dead": "list, retry and delete dead letters (durable events that failed)",
        "turn": "submit, signal, read, list, retry and cancel durable turns",
        "durable": "list the durable names with their backlogs, or delete a name",
        "checkpoint": "list an agent's checkpoints, or restore one after a faulty upgrade",
        "entity": "list entities and their keys, and show or delete a key",
        "audit": "verify and read a tamper-evident audit log",
    },
    "Manage conversations, decisions and payments": {
        "session": "list, show and delete the stored conversations of agents",
        "budget": "show language-model spending, and free stale budget reservations",
        "approve": "list the calls that need human approval, and approve or reject them",
        "vote": "list open proposals, vote on them, and verify decisions",
        "hire": "list paid services, or show an account's balance and statement",
        "chain": "deploy smart contracts, list open tabs, and collect or reclaim coins",
    },
    "Work with files and data": {
        "content": "store, share and download files of any size",
        "data": "analyze private data that stays with its owners",
        "detect": "score the rows of a CSV file for anomalies",
        "learning": "list the saved runs of federated learning, or discard a run",
    },
}
"""The summary of each command, by heading. To add a command, add a line here and a module ``_NAME`` in `commands`."""
COMMANDS = {name: summary for group in COMMAND_GROUPS.values() for name, summary in group.items()}

INTERRUPTED = 130
UNREAD = 141

USAGE = "agentbus [--help] [--version] COMMAND ..."
_OVERVIEW = """usage: {usage}

Run, call and inspect networks of agents that communicate over NATS.

options:
  -h, --help  show this help message and exit
  --version   show program's version number and exit

{commands}

Run 'agentbus COMMAND --help' for the options of a command.

Commands connect to the broker given by --url or AGENTBUS_URL. The default is
a local nats-server, which starts on demand and is shared by your programs.
In a secure realm, give an identity file with --identity or AGENTBUS_IDENTITY.
A TIME is a number of seconds, or has a unit: 500ms, 30s, 5m, 1h or 7d.
"""


def main(words: Sequence[str] | None = None) -> int:
    """Run the command in `words`, which defaults to the process's arguments, and return the exit status."""
    if words is None and sys.argv[1:2] in (["run"], ["server"]):  # A program that passes `words` owns its process.
        from agentbus._concurrency._init_process import fork_if_init

        fork_if_init()
    words = sys.argv[1:] if words is None else words
    for stream in (sys.stdout, sys.stderr):
        if reconfigure := getattr(stream, "reconfigure", None):
            reconfigure(errors="backslashreplace")  # Do not fail on a name that the terminal cannot encode.
    try:
        return _guarded(words)
    except KeyboardInterrupt:
        return INTERRUPTED
    except Exception as error:
        from agentbus._support._file_operations import is_broken_pipe

        if is_broken_pipe(error):
            _stop_writing()
            return UNREAD
        print_traceback(error)  # A traceback can contain text from other machines, so it passes the filter too.
        return 1


def _guarded(words: Sequence[str]) -> int:
    try:
        if outcome := _overview_or_version(words):
            print(outcome)
            sys.stdout.flush()
            return 0
        status = _execute(words)
    except SystemExit as ended:  # argparse has printed the help or a usage error.
        status = ended.code if isinstance(ended.code, int) else 1
    except (AgentBusError, ModuleNotFoundError) as error:
        outcome = error if isinstance(error, AgentBusError) else not_installed(error)
        if outcome is None:
            raise
        if "--debug" in words:
            print_traceback(error)
        report(outcome, as_json="--json" in words)
        status = 2 if isinstance(error, UsageError) else 1
    sys.stdout.flush()  # Flush here, where the caller handles a broken pipe.
    return status


def _execute(words: Sequence[str]) -> int:
    from agentbus._concurrency._platform import raise_open_file_limit
    from agentbus.runtime._environment_credentials import join_override

    from ._secret_arguments import register_secrets

    register_secrets(words)
    raise_open_file_limit()
    execute, arguments = parse(words)
    if words[0] in ("run", "gateway"):
        return execute(arguments)
    with join_override(""):  # The short-lived node of another command must not become a member of the realm.
        return execute(arguments)


def parse(words: Sequence[str]) -> tuple[Callable[[Namespace], int], Namespace]:
    """Return the command's function and its parsed arguments. Only that command's module is imported."""
    from argparse import RawDescriptionHelpFormatter
    from importlib import import_module

    from ._common_options import settle
    from ._secret_arguments import MaskingParser

    name = words[0] if words else ""
    if name not in COMMANDS:
        if hint := meant(name, COMMANDS):
            raise UsageError(f"there is no command {name!r}{hint}")
        _words().parse_args(words)
        raise UsageError("no command was given. See agentbus --help")
    command, rest = import_module(f"agentbus.cli.commands._{name}"), words[1:]
    if rest and rest[0] in getattr(command, "MORE", ()):
        name, rest = f"{name} {rest[0]}", rest[1:]
        command = import_module(f"agentbus.cli.commands._{name.replace(' ', '_')}")
    parser = MaskingParser(
        prog=f"agentbus {name}",
        description=_wrapped(command.__doc__ or name),
        formatter_class=RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    command.configure(parser)
    parser.add_argument("--json", action="store_true", help="print JSON, one object per line")
    parser.add_argument("--debug", action="store_true", help="show the traceback of an error")
    arguments = parser.parse_args(rest)
    settle(arguments)
    return command.execute, arguments


def _wrapped(description: str) -> str:
    """Wrap each paragraph to the terminal's width. By default, argparse would join the paragraphs."""
    from shutil import get_terminal_size
    from textwrap import fill

    width = max(20, get_terminal_size().columns - 2)
    return "\n\n".join(fill(paragraph, width, break_on_hyphens=False) for paragraph in description.split("\n\n"))


def _overview_or_version(words: Sequence[str]) -> str:
    """Return the overview or the version without importing argparse, or an empty string for other arguments."""
    match words[:1]:
        case ["--help" | "-h"]:
            listed = "\n\n".join(
                "\n".join([f"{heading}:", *(f"  {name:<9} {summary}" for name, summary in group.items())])
                for heading, group in COMMAND_GROUPS.items()
            )
            return _OVERVIEW.format(usage=USAGE, commands=listed).rstrip()
        case ["--version"]:
            return f"agentbus {__version__}"
        case _:
            return ""


def _words() -> ArgumentParser:
    """Return a parser that reports the error for arguments that do not start with a command."""
    from argparse import SUPPRESS

    from ._secret_arguments import MaskingParser

    parser = MaskingParser(prog="agentbus", usage=USAGE, add_help=False, allow_abbrev=False)
    parser.add_argument("command", choices=list(COMMANDS), metavar="COMMAND", help=SUPPRESS)
    parser.add_argument("arguments", nargs="*", metavar="...", help=SUPPRESS)
    return parser


def _stop_writing() -> None:
    """Redirect closed output streams to the null device, so that Python does not report an error at exit."""
    nothing = os.open(os.devnull, os.O_WRONLY)
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except OSError:
            os.dup2(nothing, stream.fileno())
    os.close(nothing)
