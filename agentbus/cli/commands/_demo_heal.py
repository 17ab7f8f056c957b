"""Run the demo of a network that repairs itself.

Twelve agents and three brokers score a Space Shuttle's telemetry while they are killed, stopped, corrupted, slowed down
and cut off. The answer must be that of a plain loop. It takes about 90 seconds.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from agentbus.demos.selfhealing._options import add_options, check

from ._demo import accept


def configure(parser: ArgumentParser) -> None:
    """The command's words."""
    add_options(parser)


def execute(arguments: Namespace) -> int:
    """Runs the demo."""
    accept(arguments, check)
    from agentbus.demos.selfhealing.__main__ import run

    return run(arguments)
