"""Run a demo: agents in several processes watch a Space Shuttle's telemetry, or your own, for anomalies.

`agentbus demo heal` runs another one: agents and brokers are killed, stopped, corrupted, slowed down and cut off, and
the network repairs itself. In `agentbus demo learn`, agents learn to read handwritten digits from one another. These
need numpy: pip install 'agentbus-network[demo]'. In `agentbus demo team`, agents that talk do a task together.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from collections.abc import Callable
from importlib.util import find_spec

from agentbus.demos import NUMPY
from agentbus.demos.shuttle._options import add_options, check

from .._error_output import UsageError

MORE = ("heal", "learn", "team")
"""``agentbus demo heal`` is a command of its own, in the module ``demo_heal``, and so on."""


def configure(parser: ArgumentParser) -> None:
    """The command's words."""
    add_options(parser)


def execute(arguments: Namespace) -> int:
    """Runs the demo."""
    accept(arguments, check)
    from agentbus.demos.shuttle.__main__ import run

    return run(arguments)


def accept(arguments: Namespace, check: Callable[[Namespace], None]) -> None:
    """Raises `UsageError` when the options make no sense, or something is not installed."""

    try:
        check(arguments)
    except ValueError as error:
        raise UsageError(str(error)) from None
    if find_spec("numpy") is None:
        raise UsageError(NUMPY)
    if arguments.secure and find_spec("nkeys") is None:
        raise UsageError("--secure needs keys and certificates: pip install 'agentbus-network[demo,security]'")
