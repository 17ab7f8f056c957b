"""How exact and how recent the estimates are, and how much traffic gossip causes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from functools import partial
from math import inf
from random import Random
from statistics import fmean

from agentbus import Agent, Context, on_start
from agentbus.aggregation import Aggregator
from agentbus.detection import Alarms
from agentbus.membership import Membership
from agentbus.messaging._encoding._frames import Frame, encode_frame
from agentbus.testing import Simulation
from bench._harness.lines import Line

DELAY_S = (0.001, 0.005)


def moving_values(seeds: range) -> Iterator[Line]:
    wrong = [each for seed in seeds for each in Simulation(seed).run(partial(_follow, Random(seed)))]
    title = f"6 nodes: of {len(wrong)} estimates, None or over 5% outside the true means of the last two epochs"
    yield Line(title=title, value=sum(wrong), most=0)


async def _follow(rng: Random, sim: Simulation) -> list[bool]:
    """Change all values every 2 s, and return for each estimate whether it is wrong."""
    sim.link(delay_s=DELAY_S)
    fleet = [Aggregator() for _ in range(6)]
    for number, each in enumerate(fleet):
        each.contribute("load", 100.0)
        await sim.node(f"n{number}", agents=[Membership(), each])
    await sim.until(lambda: all(each.estimate("load") for each in fleet))
    config = fleet[0].config
    turns = int(2 * config.epoch_rounds(len(fleet)) * config.period_s / 2.0)  # in two epochs of the minimum length
    means = [100.0]
    wrong: list[bool] = []
    for _ in range(40):
        values = [rng.choice((100.0, 100.0, 700.0)) * rng.uniform(0.8, 1.2) for _ in fleet]
        means = [*means[-turns - 1 :], fmean(values)]
        for each, value in zip(fleet, values, strict=True):
            each.contribute("load", value)
            found = each.estimate("load")
            wrong.append(found is None or not 0.95 * min(means) <= found.mean <= 1.05 * max(means))
        await sim.sleep(2.0)
    return wrong


class TrafficMeter(Agent):
    """Counts the frames and bytes that its node sends, by message type."""

    def __init__(self, sent: Counter[tuple[str, str]]) -> None:
        self.sent = sent

    @on_start
    async def start(self, ctx: Context) -> None:
        ctx.hear_sent(self.count)

    def count(self, subject: str, frame: Frame) -> None:
        for kind in ("Aggregate", "AlarmGossip"):
            if kind in subject:
                self.sent.update({(kind, "frames/s"): 1, (kind, "bytes/s"): len(encode_frame(frame))})


def step_and_traffic(sizes: list[int], seed: int) -> Iterator[Line]:
    for size in sizes:
        yield from Simulation(seed).run(partial(_step, size))


async def _step(size: int, sim: Simulation) -> list[Line]:
    """Raise all values by 1 every 0.1 s for 32 s, so that the slowest step has just missed an epoch's start."""
    sent: Counter[tuple[str, str]] = Counter()
    fleet, alarms = [Aggregator() for _ in range(size)], [Alarms() for _ in range(size)]
    for number in range(size):
        fleet[number].contribute("load", number - (size - 1) / 2)
        alarms[number].watch("rate", silent_s=inf, stuck_records=2)
        await sim.node(f"n{number}", agents=[Membership(), fleet[number], alarms[number], TrafficMeter(sent)])
    sim.link(delay_s=DELAY_S)
    await sim.until(lambda: all((found := each.estimate("load")) and found.count == size for each in fleet), every_s=1)
    await sim.until(lambda: all(len(each.status("rate").watchers) == size for each in alarms), every_s=1)

    def traffic(when: str, since: float, kinds: tuple[str, ...]) -> list[Line]:
        return [
            Line(
                title=f"{size} nodes, {when}: {kind} sent by a node",
                value=round(count / size / (sim.now() - since), 1),
                unit=unit,
            )
            for (kind, unit), count in sorted(sent.items())
            if kind in kinds
        ]

    sent.clear()
    started, slowest_s = sim.now(), 0.0
    for step in range(1, 321):
        for number, each in enumerate(fleet):
            each.contribute("load", step + number - (size - 1) / 2)
        await sim.sleep(0.1)
        shown = min(round(found.mean) if (found := each.estimate("load")) else 0 for each in fleet)
        slowest_s = max(slowest_s, 0.1 * (step - shown + 1))
    title = f"{size} nodes: longest time until all nodes show a step"
    lines = [Line(title=title, value=slowest_s, unit="s", most=15 if size == 8 else 30)]
    lines += traffic("no alarm", started, ("Aggregate", "AlarmGossip"))
    sent.clear()
    started = sim.now()
    for each in alarms * 2:
        each.observe("rate", 1.0)
    await sim.until(
        lambda: all([found.scope for found in each.incidents()] == ["fleet"] for each in alarms), every_s=0.25
    )
    lines.append(Line(title=f"{size} nodes: from alarms to the fleet's incident", value=sim.now() - started, unit="s"))
    return lines + traffic("all raise an alarm", started, ("AlarmGossip",))
