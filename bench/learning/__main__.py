"""``python -m bench.learning``: federated learning, compared with a plain loop, Flower and raw nats-py.

* ``same``: the weights after 20 rounds on handwritten digits with ten clients.
* ``pace``: rounds per second.
* ``large``: a round with ten clients and 100 MiB of weights, compared with nats-py moving the same bytes.
* ``lora``: the bytes of a LoRA round. Run ``make torch`` first, and set ``PYTHONPATH=.venv-interop``.
* ``accuracy``: the accuracy after 100 rounds, with a coordinator and peer to peer.
* ``poison``: the accuracy when two of ten clients flip the signs of their updates.
* ``unequal``: the accuracy when two slow sites of five have most of the data.
* ``race``: the accuracy of the median when two poisoners of seven answer first.
* ``hidden``: a round with secure aggregation, in which the coordinator sees only the sum of the updates.
* ``epsilon``: the epsilon of differential privacy, compared with ``dp-accounting``.
* ``kills``: a learner, the coordinator or a neighbour is killed at a random time.

Flower needs its own environment::

    python -m venv .venv-flower
    .venv-flower/bin/pip install "flwr[simulation]" numpy
    python -m bench.learning --flower .venv-flower/bin/python

The ten learners share 1,437 digits, and 360 other digits are the test set. The network has 32 hidden neurons, and is
trained for one epoch in each round. The digits are divided either at random (IID), or sorted, with two shards for each
learner. Secure aggregation uses ``masks(threshold=7)`` and 10 MiB of weights, and makes a round markedly slower. After
a kill, every run must finish, and each update must count once.
"""

from __future__ import annotations

import argparse
import json
import os
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import uvloop
from rich.console import Console
from rich.table import Table

from agentbus.learning import epsilon as ours

from .digits import Row, accuracy, pace, poison, same
from .kills import kills
from .large import hidden, large
from .lora import lora
from .speeds import race, unequal


async def epsilon(quick: bool, rounds: int, python: str | None) -> AsyncIterator[Row]:
    """Compare epsilon with ``dp-accounting``, the package by the authors of the method."""
    from dp_accounting import GaussianDpEvent, PoissonSampledDpEvent, SelfComposedDpEvent
    from dp_accounting.rdp import RdpAccountant

    steps, delta = 10_000, 1e-5
    event = SelfComposedDpEvent(PoissonSampledDpEvent(0.01, GaussianDpEvent(4.0)), steps)
    theirs = RdpAccountant().compose(event).get_epsilon(delta)
    found = ours(sample=0.01, sigma=4.0, rounds=steps, delta=delta)
    yield f"epsilon for sample 0.01, sigma 4, {steps} rounds; dp-accounting", f"{found:.4f}; {theirs:.4f}", "within 1%"


PARTS: dict[str, Callable[[bool, int, str | None], AsyncIterator[Row]]] = {
    each.__name__: each for each in (same, pace, large, lora, accuracy, poison, unequal, race, hidden, epsilon, kills)
}


async def run(asked: argparse.Namespace, console: Console) -> list[Row]:
    """Measures, and prints each figure as it comes."""
    rows: list[Row] = []
    for name in asked.only:
        async for row in PARTS[name](asked.quick, 1 if asked.quick else asked.rounds, asked.flower):
            rows.append(row)
            console.print(*row, sep=" | ", markup=False, highlight=False, soft_wrap=True)
    return rows


def main() -> None:
    """Runs what the command line names."""
    parser = argparse.ArgumentParser(
        prog="python -m bench.learning", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", nargs="+", choices=list(PARTS), default=list(PARTS), metavar="PART")
    parser.add_argument("--rounds", type=int, default=5, help="number of measurements of each time (default: 5)")
    parser.add_argument("--quick", action="store_true", help="smoke test with few rounds and small models")
    parser.add_argument("--flower", metavar="PYTHON", help="the interpreter of an environment that has Flower")
    parser.add_argument("--json", type=Path, metavar="FILE")
    asked = parser.parse_args()
    console = Console()
    rows = uvloop.run(run(asked, console))
    table = Table("figure", "measured", "required", title=f"learning; load {os.getloadavg()[0]:.1f}")
    for row in rows:
        table.add_row(*row)
    console.print(table)
    if asked.json:
        asked.json.write_text(json.dumps(rows, indent=1) + "\n")


if __name__ == "__main__":
    main()
