"""Test how much agents can take: sends them messages by a schedule, and measures.

AGENT, TYPE and JSON are those of `agentbus call`. In the JSON, {{number}} is the message's number, {{number%100}} its
remainder. An agent that hears the type without an answer gets events. One request goes first, and is not counted. Test
systems of your own: it sends as much as you say. Needs pip install 'agentbus-network[load]'.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from agentbus.runtime._run import on_best_loop

from ..._common_options import add_link, add_types, count, seconds
from ..._error_output import UsageError

DURATION_S = 10.0
STEP_S = 3.0
TIMEOUT_S = 5.0
RATE = 100
WIDTH = 16
MOST = 10_000
PATTERNS = ("request", "parts", "event", "durable")


def configure(parser: ArgumentParser) -> None:
    """The command's words."""
    parser.usage = "agentbus load [OPTIONS] AGENT TYPE [JSON]\n       agentbus load [OPTIONS] --any TYPE [JSON]"
    parser.add_argument("words", nargs="+", metavar="AGENT TYPE [JSON]", help="who gets what")
    parser.add_argument("--any", action="store_true", help="any agent that answers or hears the type")
    parser.add_argument(
        "--data",
        metavar="FILE",
        help="messages to send in turn: a JSON object a line, or one array, 256 MiB at most; - for standard input",
    )
    parser.add_argument(
        "--rate",
        metavar="R",
        help=f"messages a second: 500, a ramp as 100..5000, or max for as many as will go (default: {RATE}; max with "
        "--in-flight)",
    )
    parser.add_argument(
        "--duration",
        type=seconds,
        metavar="TIME",
        help=f"seconds of sending; with --find, of each test at least (default: {DURATION_S:g}; {STEP_S:g} with "
        "--find)",
    )
    parser.add_argument(
        "--in-flight",
        type=count,
        metavar="N",
        help=f"messages without an answer at most (default: {MOST}; {WIDTH} without a rate)",
    )
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=TIMEOUT_S,
        metavar="TIME",
        help="seconds to wait for an answer, for each part of one, for the stream to store an event, and for agents "
        f"to handle the next event (default: {TIMEOUT_S:g})",
    )
    parser.add_argument(
        "--find",
        metavar="LIMIT",
        help="find the highest rate at which a latency holds, as p99=50ms; --rate begins there",
    )
    parser.add_argument(
        "--fail-if",
        action="append",
        default=[],
        metavar="CONDITION",
        help="exit status 1 if it is true: 'p99>50ms', 'max>1s', 'errors>1%%' or 'rate<480'; repeatable",
    )
    parser.add_argument("--plot", metavar="FILE", help="write a page of HTML with charts")
    parser.add_argument(
        "--pattern", choices=PATTERNS, help="how to send; by default as the agent takes the type, whole answers first"
    )
    parser.add_argument("--topic", metavar="TOPIC", help="of events; by default live ones go to the agent by its name")
    add_link(parser)
    add_types(parser)


def execute(arguments: Namespace) -> int:
    """Sends, and tells what came of it."""

    from ._runner import Command

    agent, kind, text = _words(arguments)
    _settle(arguments)
    command = Command(arguments, agent, kind, text)
    on_best_loop(command.run())
    return command.status


def _settle(arguments: Namespace) -> None:
    """What holds where nothing was given."""
    search, width = arguments.find is not None, arguments.in_flight
    arguments.begin = arguments.rate if search else None
    arguments.rate = arguments.rate or ("max" if width and not search else str(RATE))
    arguments.duration = arguments.duration or (STEP_S if search else DURATION_S)
    arguments.in_flight = width or (WIDTH if arguments.rate == "max" and not search else MOST)


def _words(arguments: Namespace) -> tuple[str, str, str | None]:
    words: list[str] = list(arguments.words)
    wanted = 1 if arguments.any else 2
    if not wanted <= len(words) <= wanted + 1:
        form = "--any TYPE [JSON]" if arguments.any else "AGENT TYPE [JSON]"
        told = f"{len(words)} word{'s' if len(words) > 1 else ''}"
        raise UsageError(f"{told}: write agentbus load {form}, the JSON between single quotes")
    agent = "" if arguments.any else words.pop(0)
    return agent, words[0], words[1] if len(words) == 2 else None
