"""Run the self-healing demo, in which a network of agents repairs itself.

Twelve agents and three brokers score Space Shuttle telemetry for anomalies. Meanwhile, they are killed, paused,
corrupted, slowed down and disconnected. At the end, the result must equal the result of a simple loop over the same
data. The demo takes about 90 seconds.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from agentbus.demos.selfhealing._cli_options import add_options, check

from ._demo import accept


def configure(parser: ArgumentParser) -> None:
    add_options(parser)


def execute(arguments: Namespace) -> int:
    accept(arguments, check)
    from agentbus.demos.selfhealing.__main__ import run

    return run(arguments)
