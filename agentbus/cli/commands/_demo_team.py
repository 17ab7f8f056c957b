"""Run the demo of a team of agents that talk.

A planner splits a task, and three workers bid for its parts and answer side by side. One uses another agent's tool, one
asks you, and two are killed and replaced. It takes about 20 seconds. A scripted model answers, unless OPENAI_BASE_URL
names a server. Needs pip install 'agentbus-network[demo,security]'.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from agentbus.demos.team._options import add_options, check

from .._error_output import UsageError


def configure(parser: ArgumentParser) -> None:
    """The command's words."""
    add_options(parser)


def execute(arguments: Namespace) -> int:
    """Runs the demo."""
    try:
        check(arguments)
    except ValueError as error:
        raise UsageError(str(error)) from None
    from agentbus.demos.team.__main__ import run

    return run(arguments)
