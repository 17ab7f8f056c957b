"""How fast gossip averaging converges: the variance reduction per cycle of push-pull, and the rounds of push-sum."""

from __future__ import annotations

from math import exp, log
from random import Random
from statistics import fmean, pvariance

from agentbus.aggregation import AggregationConfig, Rounds, Summary
from agentbus.aggregation._model import COUNT, TOTAL, Contribute, Key, Packet, PacketKind

from .figure import Asked, Figure, Line

NODES = 1_000
PRECISION = 1e-3
VALUE: Key = ("x|", TOTAL, 0)
SHARE: Key = ("x|", COUNT, 0)
THEORY = 0.3033


def fleet(mode: str, order: str, nodes: int, seed: int) -> Rounds:
    """Create nodes that share one epoch. Each holds its own number between 0 and 1."""
    config = AggregationConfig(mode=mode, epochs=100.0)  # type: ignore[arg-type]
    rounds = Rounds(config, seed=seed, order=order)  # type: ignore[arg-type]
    rounds.join(*(f"n{number}" for number in range(nodes)))
    chance = Random(seed)
    for name in rounds.machines:
        rounds.contribute(name, "x", chance.random())
    starter = rounds.machines[max(rounds.machines)]
    announcement = Packet(
        kind=PacketKind.REPLY,
        source=starter.name,
        life=starter.life,
        epoch=starter.epoch,
        sequence=0,
        ask=0,
        given={},
        held={},
        extrema={},
    )
    for machine in rounds.machines.values():
        machine.handle(announcement, 0.0)
    return rounds


def cycle_factor(nodes: int, cycles: int, seed: int) -> float:
    """Return the fraction of the variance that remains after a push-pull cycle, as a geometric mean over `cycles`."""
    rounds = fleet("push-pull", "sequence", nodes, seed)

    def variance() -> float:
        return pvariance([machine.held[VALUE] for machine in rounds.machines.values()])

    rounds.run()
    before = variance()
    rounds.run(cycles)
    return exp(log(variance() / before) / cycles)


def rounds_to(precision: float, nodes: int, seed: int, limit: int = 200) -> int:
    """Return the number of push-sum rounds until the relative error of every node's mean is within `precision`."""
    rounds = fleet("push-sum", "together", nodes, seed)
    own = rounds.own()
    true = own[VALUE] / own[SHARE]
    for number in range(1, limit):
        rounds.run()
        means = [machine.held[VALUE] / machine.held[SHARE] for machine in rounds.machines.values()]
        if max(abs(mean - true) for mean in means) <= precision * true:
            return number
    return limit


def lost_mass(nodes: int, seed: int) -> float:
    """Return the largest relative error of any mass after rounds in which a fifth of the packets are lost."""
    rounds = Rounds(AggregationConfig(epochs=100.0), seed=seed, loss=0.2, duplicate=0.05)
    rounds.join(*(f"n{number}" for number in range(nodes)))
    for number, machine in enumerate(rounds.machines.values()):
        machine.handle(Contribute("x", Summary([float(number)])), 0.0)
    rounds.run(40)
    rounds.leave("n1", "n2", "n3")
    rounds.run(30)
    rounds.loss = rounds.duplicate = 0.0
    while any(machine.waiting for machine in rounds.machines.values()):
        rounds.run()
    held, own = rounds.held(), rounds.own()
    return max(abs(held[key] / value - 1.0) for key, value in own.items() if value)


def run(asked: Asked) -> list[Line]:
    """Measure push-pull and push-sum."""
    trials = asked.count(10, 1)
    nodes = asked.count(NODES, 200)
    asked.told(f"push-pull with {nodes} nodes")
    factors = [cycle_factor(nodes, 10, asked.seed + trial) for trial in range(trials)]
    asked.told(f"push-sum with {nodes} nodes")
    taken = [rounds_to(PRECISION, nodes, asked.seed + trial) for trial in range(trials)]
    asked.told("mass conservation with packet loss and departing nodes")
    wrong = lost_mass(asked.count(128, 20), asked.seed)
    slack = asked.count(1, 5) * 0.01
    return [
        Line(
            title=f"push-pull: variance remaining after one cycle, {nodes} nodes",
            value=fmean(factors),
            least=THEORY - slack,
            most=THEORY + slack,
            reference="Jelasity: 1/(2 sqrt(e)) = 0.3033",
        ),
        Line(
            title=f"push-sum: rounds until all nodes are within {PRECISION:g}, {nodes} nodes, mean",
            value=fmean(taken),
            unit="rounds",
            most=28.0,
            reference="26 rounds",
        ),
        Line(title="push-sum: rounds, maximum", value=max(taken), unit="rounds", reference=f"{trials} runs"),
        Line(
            title="mass missing after 20% packet loss and three departures",
            value=wrong,
            most=1e-9,
            reference="push-sum without a ledger loses 20% per round",
        ),
    ]


FIGURE = Figure(
    name="averages",
    title="Gossip averaging",
    method=(
        f"{NODES} state machines run in rounds, and each holds a number between 0 and 1. With push-pull, the nodes act "
        "one at a time, in an order that is shuffled for each cycle (GETPAIR_SEQ). With push-sum, all nodes act at "
        "once."
    ),
    run=run,
)
