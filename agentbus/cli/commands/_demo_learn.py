"""Run the demo of agents that learn from one another, without a coordinator.

Each has images of a few handwritten digits, and none shows them. A third of them are killed and come back. At the end,
all read all digits, and a page shows how they got there. It takes about half a minute.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from agentbus.demos.learn._options import add_options, check

from ._demo import accept


def configure(parser: ArgumentParser) -> None:
    """The command's words."""
    add_options(parser)


def execute(arguments: Namespace) -> int:
    """Runs the demo."""
    accept(arguments, check)
    from agentbus.demos.learn.__main__ import run

    return run(arguments)
