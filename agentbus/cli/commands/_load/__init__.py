"""Run a load test: send messages to agents at a set rate, and measure latency and errors.

AGENT, TYPE and JSON are as in `agentbus call`. In the JSON, {{number}} becomes the message's number, counted from 0,
and {{number%100}} becomes that number modulo 100. Other double braces are sent unchanged, with a warning.

A test with requests or jobs starts with one trial message that is not counted. The first 100,000 messages of --data, up
to 8 MiB, are checked before the test. Later messages are read as they are sent, which lowers the generator's highest
rate. If one of them is invalid, the test ends with its results so far and status 2.

--jobs offers each message as a job, and awards it to the lowest bid. The latency includes the bidding, and --timeout is
the job's deadline. The report adds the prices, the jobs without a bid, and each bidder's share of the completed jobs.
Copies of an agent count as one bidder, and a job that has moved counts for the agent that did it. A job without a bid
is an error. A job that timed out counts for no bidder.

Test only your own systems. The command needs an extra: pip install "agentbus-network[load]". See
docs/guides/load-tests.md.

Latency is measured from the time at which a message was due, which avoids coordinated omission. It ends with the reply
or the first chunk, or when the broker has received a live event or stored a durable one. For a behavior with join=, it
ends with the combined reply, unless you pass --pattern parts. --find and --fail-if treat a failed message as infinitely
slow. The table of latencies covers only successful messages, and counts the timeouts.

The reported rate is the number of replies or handled events, divided by the sending time, or by the time from the first
completion to the last if that is longer. Varying latencies lower it, by less than 5% if --duration is 20 times their
range.

A fixed --rate is an open loop, which models independent users. --rate max is a closed loop of --in-flight clients. The
report shows how many messages each node handled.

For streaming replies, the report also shows the time for the whole reply, and the chunks per second. Replies that are
still open --timeout seconds after the test are abandoned, and count as successes and as 'answers left open at the end'.

For events, the command reads the agents' statistics, and waits up to 30 s for the agents. 'failed' counts every failed
attempt to handle a durable event. 'agents behind' estimates the seconds needed for the events still queued when sending
ends. This time must also meet the --find limit. The error NotHandled counts events whose handler failed permanently,
that a mailbox dropped, or that were not handled during the wait. It also counts the events that a stopped node has
handled since its last report.

The backlog is the largest number of events that were queued, running or waiting for a retry. It is sampled about three
times a second. If several subscribers receive all events, the slowest determines the rate and the backlog. If no
agent reports statistics, conditions on the rate, the backlog and the errors of events fail. In the progress lines, an
event has succeeded once the broker has it.

The exit status is 1 if a --fail-if condition is true, if no message succeeded, or if a search found no rate or had to
stop. Ctrl-C cancels the open requests, prints the results so far, and exits with status 130. With identities, you need
the operator role.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from math import inf

from agentbus.runtime._run_entry_point import on_best_loop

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
    forms = ("AGENT", "--any", "--jobs")
    parser.usage = "\n       ".join(f"agentbus load [OPTIONS] {form} TYPE [JSON]" for form in forms)
    parser.add_argument(
        "words", nargs="+", metavar="AGENT TYPE [JSON]", help="the agent's name, the message type, and the message"
    )
    parser.add_argument("--any", action="store_true", help="send to any agent that handles the type")
    parser.add_argument("--jobs", action="store_true", help="offer the messages as jobs, for which the agents bid")
    parser.add_argument(
        "--value", type=float, metavar="PRICE", help="with --jobs, the most to pay for a job (default: no limit)"
    )
    parser.add_argument(
        "--data",
        metavar="FILE",
        help="cycle through the messages in this file of JSON lines or one JSON array, up to 256 MiB; '-' reads "
        "standard input",
    )
    parser.add_argument(
        "--rate",
        metavar="R",
        help="messages per second: a number such as 500, a ramp such as 100..5000, or 'max' to send as fast as "
        f"possible (default: {RATE}, or 'max' if you give --in-flight)",
    )
    parser.add_argument(
        "--duration",
        type=seconds,
        metavar="TIME",
        help="how long to send; with --find, the minimum time for which each rate is tested "
        f"(default: {DURATION_S:g} s, or {STEP_S:g} s with --find)",
    )
    parser.add_argument(
        "--in-flight",
        type=count,
        metavar="N",
        help=f"the maximum number of unanswered messages at any time (default: {MOST}, or {WIDTH} with --rate max)",
    )
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=TIMEOUT_S,
        metavar="TIME",
        help="how long to wait for each reply or chunk. For durable events, this is how long to wait for the broker to "
        "store each event. After sending events, the test waits for the agents to handle them, but stops waiting if "
        "the agents make no progress for this long "
        f"(default: {TIMEOUT_S:g} s)",
    )
    parser.add_argument(
        "--find",
        metavar="LIMIT",
        help="find the highest rate that meets a latency limit such as p99=50ms; --rate sets the starting rate",
    )
    parser.add_argument(
        "--fail-if",
        action="append",
        default=[],
        metavar="CONDITION",
        help="exit with status 1 if this condition is true, for example 'p99>50ms', 'max>1s', 'errors>1%%', "
        "'rate<480' or, for events, 'backlog>100'; repeatable",
    )
    parser.add_argument("--plot", metavar="FILE", help="write an HTML report with charts to this file")
    parser.add_argument(
        "--pattern",
        choices=PATTERNS,
        help="how to send the messages. 'parts' means requests with streaming replies, and 'event' means live "
        "events (default: the pattern that the agent handles; requests are preferred to events)",
    )
    parser.add_argument(
        "--topic",
        metavar="TOPIC",
        help="the events' topic; without it, live events go to the agent by name",
    )
    add_link(parser)
    add_types(parser)


def execute(arguments: Namespace) -> int:

    from ._runner import LoadCommand

    agent, kind, text = _words(arguments)
    _check_job_options(arguments)
    _settle(arguments)
    try:
        command = LoadCommand(arguments, agent, kind, text)
        on_best_loop(command.run())
    except MemoryError:
        raise UsageError("the messages do not fit into memory. Use smaller messages, or lower --in-flight.") from None
    return command.status


def _check_job_options(arguments: Namespace) -> None:
    if arguments.jobs and (arguments.topic is not None or arguments.pattern not in (None, "parts")):
        raise UsageError("jobs are neither events nor plain requests. With --jobs, leave out --topic and --pattern.")
    if arguments.value is not None:
        if not arguments.jobs:
            raise UsageError("only jobs have a value. Add --jobs, or leave out --value.")
        if not 0 <= arguments.value < inf:
            raise UsageError(f"--value {arguments.value:g} is not a price. Give a finite number of at least 0.")


def _settle(arguments: Namespace) -> None:
    """Fill in the defaults that depend on other options."""
    search, width = arguments.find is not None, arguments.in_flight
    arguments.begin = arguments.rate if search else None
    arguments.rate = arguments.rate or ("max" if width and not search else str(RATE))
    arguments.duration = arguments.duration or (STEP_S if search else DURATION_S)
    arguments.in_flight = width or (WIDTH if arguments.rate == "max" and not search else MOST)


def _words(arguments: Namespace) -> tuple[str, str, str | None]:
    words: list[str] = list(arguments.words)
    recipient = "--jobs" if arguments.jobs else "--any" if arguments.any else "AGENT"
    wanted = 2 if recipient == "AGENT" else 1
    if not wanted <= len(words) <= wanted + 1:
        form = f"{recipient} TYPE [JSON]"
        raise UsageError(f"wrong number of arguments. Write agentbus load {form}, with the JSON between single quotes")
    agent = words.pop(0) if recipient == "AGENT" else ""
    return agent, words[0], words[1] if len(words) == 2 else None
