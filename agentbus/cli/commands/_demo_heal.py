"""Run the self-healing demo, in which a network of agents repairs itself.

Twelve agents, connected by three brokers, detect anomalies in Space Shuttle telemetry. Meanwhile, the demo kills a
broker, and kills, pauses, corrupts, slows down and disconnects agents. After about 90 seconds, it checks their result
against a simple loop over the same data.

Start with --short, in which five agents repair two faults, and each step is explained.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace

from agentbus._concurrency._platform import require_unix
from agentbus.demos.selfhealing._cli_options import add_options, check

from ._demo import accept


def configure(parser: ArgumentParser) -> None:
    add_options(parser)


def execute(arguments: Namespace) -> int:
    require_unix("agentbus demo heal", "Run `agentbus demo`")
    accept(arguments, check)
    from agentbus.demos.selfhealing.__main__ import run

    return run(arguments)
