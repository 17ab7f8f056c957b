"""``python -m bench.negotiation``: the cost of delegating, the quality of assignments, and the welfare lost to markups.

* ``rate``: jobs delegated per second on NATS, compared with the same exchange on raw nats-py
  (`bench._figures.contracts`).
* ``assignment``: n jobs are offered to n cooperative agents, which take one job each. Values are uniform from 0 to 1.
  The figure is the total value relative to the optimum (scipy's Hungarian method), averaged over the seeds. The bar
  applies to jobs that are offered at once, as by a buyer with n jobs. Offering them one after the other is also shown.
* ``welfare``: the value of the completed jobs minus their cost, as a function of the weight from 0 to 1, averaged over
  the seeds. Agents have different markups (0 to 2), and jobs have different values (0.5 to 1.5) and costs (0.3 to 1.3).
  The two extremes are also run with `@cooperative` and `@competitive`.
* ``prices``: the bill, the profit and the efficiency of the default strategy in several markets, next to a step rule
  (`bench._figures.prices`).
* ``bursts``: the time that three agents need for 30 jobs that are offered at once (`bench._figures.bursts`).
* ``sharing``: the time for a batch with added, slow or free workers, relative to one shared queue.
* ``overload``: the results of jobs and requests at 120% and 200% load, relative to the capacity.
* ``batches``: the CPU time for each job in a batch of 10,000, relative to a batch of 1,000.

``assignment`` and ``welfare`` run without a network, and the parts after them in the simulation. With ``--check``,
the exit status is 1 if a bar is missed.

The rates have no target, and are lower than the reference. The reference sends a few bytes of text, and does not parse
protobuf messages, validate bids, enforce deadlines or record its decisions. agentbus spends most of its time in the
interpreter, spread over many small functions. On separate nodes, each bidder also decodes the call and the rejection
for itself, and sends a frame of its own.
"""
# scipy leaves its types open.
# pyright: reportUnknownVariableType=false, reportUnknownArgumentType=false, reportMissingTypeStubs=false

from __future__ import annotations

import argparse
import asyncio
import json
import sys
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from itertools import pairwise
from math import sqrt
from pathlib import Path
from random import Random
from statistics import mean, stdev
from tempfile import TemporaryDirectory
from typing import Any

from rich.console import Console
from rich.table import Table

from agentbus import Agent, Context, competitive, cooperative, hybrid, lowest_bid
from agentbus.agents._behavior_specs import PolicySpec
from agentbus.agents._bidding_policies import Past, PolicyState
from agentbus.bidding._award_rules import Bid
from agentbus.bidding._contract_net import Accept, Declined, Negotiation, Performed, Proposed, WinnerFailed
from agentbus.bidding._terms import Terms
from agentbus.errors import Refused
from agentbus.observability import Canvas
from agentbus.policies import adaptive
from examples.bench.v1.bench_pb2 import Answer, Question

from ._figures import bursts, job_sharing, prices
from ._figures.contracts import FIGURE, against
from ._harness import machine, table
from ._harness.broker import nats_server
from ._harness.checkout import extract
from ._harness.frame import Ground, measure

RESULTS = Path(__file__).parent / "results" / "negotiation.json"
PARTS = ("rate", "assignment", "welfare", "prices", "bursts", "sharing", "overload", "batches")
WEIGHTS = (0.0, 0.5, 1.0)
"""The weights of the three policies."""
SIZES = (10, 50, 200)
AGENTS, JOBS = 5, 40
MARKUPS = (0.0, 2.0)
VALUES = (0.5, 1.5)
COSTS = (0.3, 1.3)
"""The uniform ranges for ``welfare``: a markup for each agent, a value for each job, and a cost for each pair."""
STEPS = 20
NOISE = 2.0
"""The number of standard errors by which the curve may rise between neighbouring points."""


Values = list[list[float]]
"""The value of each job to each agent."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """One figure. `bar` is the required minimum, or with `at_most` the maximum. None sets no bar."""

    what: str
    value: float
    bar: float | None = None
    at_most: bool = False
    note: str = ""

    @property
    def missed(self) -> bool:
        """Whether the bar is missed."""
        return self.bar is not None and not (self.value <= self.bar if self.at_most else self.value >= self.bar)


def delegated(
    job: Question, value: float | None, agents: Sequence[tuple[PolicyState, float | None]]
) -> tuple[int, float] | None:
    """Delegate one job with the library's contract net, without a network.

    Returns the winner's index and cost, or None if no agent takes the job.

    Args:
        agents: Each agent's policy, and its cost for the job.
    """
    names = [str(number) for number in range(len(agents))]
    net = Negotiation(lowest_bid(), value=value, expected=names, now=0.0, window_s=1.0, deadline_s=2.0)
    for name, (policy, cost) in zip(names, agents, strict=True):
        decision = policy.decide(job, Terms(value=value), lambda _, cost=cost: cost, 0.0)
        if decision.bid is None:
            effects = net.handle(Declined(name, decision.refusal or Refused("")), 0.0)
        else:
            effects = net.handle(Proposed(Bid(bidder=name, bid=decision.bid, weight=decision.weight or 0.0)), 0.0)
        for effect in effects:
            if isinstance(effect, Accept):
                winner = effect.ranked.bid.bidder
                net.handle(Performed(winner), 0.0)
                spent = agents[int(winner)][1]
                assert spent is not None
                return int(winner), spent
    return None


class Helper(Agent):
    """Bids its cost."""

    @cooperative(Question, Answer)
    async def do(self, job: Question, ctx: Context) -> Answer:
        return Answer()

    @do.cost
    def cost(self, job: Question) -> float:
        return 0.0


class Mixed(Agent):
    """Bids between its cost and what its strategy says."""

    @hybrid(Question, Answer, weight=0.5)
    async def do(self, job: Question, ctx: Context) -> Answer:
        return Answer()

    @do.cost
    def cost(self, job: Question) -> float:
        return 0.0


class Trader(Agent):
    """Bids what its strategy says."""

    @competitive(Question, Answer)
    async def do(self, job: Question, ctx: Context) -> Answer:
        return Answer()

    @do.cost
    def cost(self, job: Question) -> float:
        return 0.0


def policy_of(kind: type[Agent], markup: float = 0.0) -> PolicyState:
    """The policy of an agent class that has one, with a strategy that adds a markup."""

    def strategy(cost: float, terms: Terms, history: Sequence[Past], /) -> float:
        return cost * (1 + markup)

    (spec,) = kind.behaviors.rpc
    assert isinstance(spec, PolicySpec)
    return PolicyState(replace(spec, strategy=strategy))


def one_after_the_other(values: Values) -> float:
    """Offer each job after the previous job is done, and return the total value. An agent takes only one job."""
    size = len(values)
    policy = policy_of(Helper)
    free = [True] * size
    total = 0.0
    for number in range(size):
        costs = [1.0 - values[agent][number] if free[agent] else None for agent in range(size)]
        done = delegated(Question(number=number), None, [(policy, cost) for cost in costs])
        assert done is not None
        free[done[0]] = False
        total += 1.0 - done[1]
    return total


def at_once(values: Values) -> float:
    """Offer all jobs at once, and return the total value.

    All agents bid for all jobs. An agent that has won a job refuses the others, which go to the next best bid.
    """
    size = len(values)
    names = [str(number) for number in range(size)]
    nets = [Negotiation(lowest_bid(), value=None, expected=names, now=0.0, window_s=1.0, deadline_s=2.0) for _ in names]
    awards: deque[tuple[int, int]] = deque()
    for job, net in enumerate(nets):
        for agent, name in enumerate(names):
            effects = net.handle(Proposed(Bid(bidder=name, bid=1.0 - values[agent][job], weight=0.0)), 0.0)
            awards.extend((job, int(effect.ranked.bid.bidder)) for effect in effects if isinstance(effect, Accept))
    has: dict[int, int] = {}
    while awards:
        job, agent = awards.popleft()
        if has.setdefault(agent, job) == job:
            nets[job].handle(Performed(str(agent)), 0.0)
            continue
        effects = nets[job].handle(WinnerFailed(str(agent), Refused("it has a job by now")), 0.0)
        awards.extend((job, int(effect.ranked.bid.bidder)) for effect in effects if isinstance(effect, Accept))
    return sum(values[agent][job] for agent, job in has.items())


def ratio(size: int, seed: int, offered: Callable[[Values], float]) -> float:
    """Return the share of the optimum that cooperative agents reach with one job each."""
    import numpy as np
    from scipy.optimize import linear_sum_assignment

    rng = Random(seed)
    values = [[rng.random() for _ in range(size)] for _ in range(size)]
    chosen: Any = linear_sum_assignment(np.array(values), maximize=True)
    return offered(values) / sum(values[row][column] for row, column in zip(*chosen, strict=True))


def assignment_rows(seeds: int) -> Iterator[Row]:
    """The contract net against the optimum."""
    for size in SIZES:
        runs = max(1, seeds * SIZES[0] // size)
        for how, offered, bar in (("at once", at_once, 0.92), ("one after the other", one_after_the_other, None)):
            found = [ratio(size, seed, offered) for seed in range(runs)]
            note = f"mean of {runs} seeds, {min(found):.3f} to {max(found):.3f}, standard error {spread(found):.4f}"
            what = f"share of the optimum, one job per agent, n = {size}, offered {how}"
            yield Row(what=what, value=mean(found), bar=bar, note=note)


def spread(found: Sequence[float]) -> float:
    """The standard error of a mean."""
    return stdev(found) / sqrt(len(found)) if len(found) > 1 else 0.0


def welfare(seed: int, kind: type[Agent], weight: float | None = None) -> float:
    """Return the welfare of one seed's market with agents of one kind. `weight` overrides their policy's weight."""
    rng = Random(seed)
    markups = [rng.uniform(*MARKUPS) for _ in range(AGENTS)]
    policies = [policy_of(kind, markup) for markup in markups]
    for policy in policies:
        policy.weight = policy.weight if weight is None else weight
    total = 0.0
    for number in range(JOBS):
        value = rng.uniform(*VALUES)
        costs = [rng.uniform(*COSTS) for _ in range(AGENTS)]
        done = delegated(Question(number=number), value, list(zip(policies, costs, strict=True)))
        total += value - done[1] if done else 0.0
    return total


def welfare_rows(seeds: int) -> tuple[list[Row], list[tuple[float, float, float]]]:
    """Return the figures, and the curve as tuples of weight, mean and standard error."""
    weights = [step / STEPS for step in range(STEPS + 1)]
    runs = [[welfare(seed, Mixed, weight) for seed in range(seeds)] for weight in weights]
    rises: list[float] = []
    for before, after in pairwise(runs):
        steps = [b - a for a, b in zip(before, after, strict=True)]
        rises.append(mean(steps) - NOISE * spread(steps))
    pure = [welfare(seed, Helper) for seed in range(seeds)]
    selfish = [welfare(seed, Trader) for seed in range(seeds)]
    note = f"mean of {seeds} seeds: W(0) {mean(runs[0]):.3f}, W(1) {mean(runs[-1]):.3f}"
    rows = [
        Row(what="welfare, W(0) / W(1)", value=mean(runs[0]) / mean(runs[-1]), bar=1.1, note=note),
        Row(what="welfare: no step rises beyond the noise (1 if true)", value=float(max(rises) <= 0), bar=1.0),
        Row(
            what="welfare: weights 0 and 1 match the pure policies (1 if true)",
            value=float(runs[0] == pure and runs[-1] == selfish),
            bar=1.0,
        ),
    ]
    return rows, [(weight, mean(run), spread(run)) for weight, run in zip(weights, runs, strict=True)]


def picture(curve: Sequence[tuple[float, float, float]]) -> str:
    """The curve as SVG, with the values of its ends: the mean, and a band of two standard errors to either side."""
    low = min(value - 2 * error for _, value, error in curve)
    high = max(value + 2 * error for _, value, error in curve)

    def at(weight: float, value: float) -> tuple[float, float]:
        return 60 + 480 * weight, 60 + 240 * (high - value) / (high - low or 1.0)

    upper = [(weight, value + 2 * error) for weight, value, error in curve]
    lower = [(weight, value - 2 * error) for weight, value, error in reversed(curve)]
    first, last = curve[0][1], curve[-1][1]
    left, right = at(curve[0][0], first), at(curve[-1][0], last)
    canvas = Canvas(600, 350, "welfare by the weight of the policies")
    canvas.text(20, 20, f"Welfare of {JOBS} jobs: value of the completed jobs minus their cost", bold=True)
    canvas.text(20, 38, "unit: the mean value of a job")
    canvas.area([at(*point) for point in upper + lower], "#4c9a2a", opacity=0.25)
    canvas.curve([at(weight, value) for weight, value, _ in curve], "#1a7f37")
    canvas.text(left[0] - 6, left[1] + 4, f"{first:.1f}", anchor="end")
    canvas.text(right[0] + 6, right[1] + 4, f"{last:.1f}")
    canvas.line((330, 70), (350, 70), "#1a7f37", width=2)
    canvas.text(358, 74, "mean of the seeds")
    canvas.box(330, 82, 20, 12, "#4c9a2a", opacity=0.25)
    canvas.text(358, 92, "two standard errors to either side")
    canvas.text(60, 320, "0, cooperative")
    canvas.text(540, 320, "1, competitive", anchor="end")
    canvas.text(300, 340, "weight of the policies", anchor="middle")
    return canvas.svg()


def price_rows(*, jobs: int, seeds: int) -> Iterator[Row]:
    """Run each market with the default strategy and with the step rule."""
    ours, steps = (
        {name: prices.mean_score(costs, strategy, jobs, seeds) for name, costs in prices.MARKETS.items()}
        for strategy in (adaptive, prices.step_rule)
    )
    for name, score in ours.items():
        note = f"winners' costs {score.costs:.3f}, profit {score.profit:.2f}"
        yield Row(what=f"bill with {name}", value=score.bill, note=note)

    def row(what: str, figure: Callable[[dict[str, prices.Score]], float], bar: float, *, at_most: bool = False) -> Row:
        return Row(what=what, value=figure(ours), bar=bar, at_most=at_most, note=f"step rule: {figure(steps):.3f}")

    yield row("bill, worst market", lambda scores: max(each.bill for each in scores.values()), 1.1, at_most=True)
    yield row("costs, worst market", lambda scores: max(each.costs for each in scores.values()), 1.05, at_most=True)
    yield row("profit, varying costs", lambda scores: mean(scores[name].profit for name in prices.VARYING), 0.4)
    yield row("profit, costs of 10 and 12", lambda scores: scores["costs of 10 and 12"].profit, 0.6)


def burst_rows(*, seeds: int) -> Iterator[Row]:
    """Report the slowest burst of any team and seed, relative to the optimum."""
    for buyers, bar in ((1, 1.25), (2, 1.25), (3, 1.25), (30, None)):
        slowest = {
            name: max(bursts.relative_duration(team, buyers, seed) for seed in range(seeds))
            for name, team in bursts.TEAMS.items()
        }
        note = ", ".join(f"{name} {duration:.2f}" for name, duration in slowest.items())
        yield Row(what=f"burst, buyers: {buyers}", value=max(slowest.values()), bar=bar, at_most=True, note=note)


def sharing_rows(*, seeds: int) -> Iterator[Row]:
    """Report the slowest batch of any policy and seed."""
    for name, (load, bar) in job_sharing.BATCHES.items():
        found = [job_sharing.relative_duration(load, seed, weight) for seed in range(seeds) for weight in WEIGHTS]
        yield Row(what=f"batch: {name}", value=max(found), bar=bar, at_most=True, note=f"best: {min(found):.3f}")


def overload_rows(*, seeds: int) -> Iterator[Row]:
    """Report the lowest rate of results of any policy and seed."""
    for factor in (1.2, 2.0):
        jobs = [job_sharing.goodput(factor, seed, weight) for seed in range(seeds) for weight in WEIGHTS]
        requests = [job_sharing.goodput(factor, seed, as_requests=True) for seed in range(seeds)]
        for name, found in (("jobs", jobs), ("requests", requests)):
            yield Row(what=f"{name} at {factor:.0%} load", value=min(found), bar=0.85, note=f"best: {max(found):.3f}")


def batch_row(*, jobs: int, seeds: int) -> Row:
    """Compare the CPU time for each job in two batches, of which the second is ten times as large."""
    pairs = [[job_sharing.cpu_s_per_job(count, seed) for count in (jobs, 10 * jobs)] for seed in range(seeds)]
    small_s, large_s = map(mean, zip(*pairs, strict=True))
    what = f"CPU time per job, {10 * jobs:,} against {jobs:,}"
    note = f"{1e3 * large_s:.2f} ms against {1e3 * small_s:.2f} ms"
    return Row(what=what, value=large_s / small_s, bar=1.3, at_most=True, note=note)


def arguments(argv: Sequence[str] | None = None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench.negotiation", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=PARTS, help="run only these figures")
    parser.add_argument(
        "--seeds",
        type=int,
        default=200,
        help="number of seeds for welfare, and for assignment at n = 10 (simulations use at most 5)",
    )
    parser.add_argument("--rounds", type=int, help="number of rounds for rate (default: 5)")
    parser.add_argument("--against", metavar="VERSION", help="compare the rate with this version instead of nats-py")
    parser.add_argument("--quick", action="store_true", help="smoke test with few seeds and jobs")
    parser.add_argument(
        "--json",
        type=Path,
        default=RESULTS,
        metavar="FILE",
        help=f"output file, with a plot next to it (default: {RESULTS})",
    )
    parser.add_argument("--check", action="store_true", help="exit with status 1 if a bar is missed")
    return parser.parse_args(argv)


def show(console: Console, rows: Sequence[Row]) -> None:
    """Prints the table."""
    shown = Table(title="Negotiation", title_justify="left")
    for heading in ("figure", "value", "bar", "verdict", "note"):
        shown.add_column(heading, overflow="fold")
    for row in rows:
        verdict = "" if row.bar is None else "[bold red]missed[/]" if row.missed else "[green]met[/]"
        bar = "" if row.bar is None else f"{'<=' if row.at_most else '>='} {row.bar:g}"
        shown.add_row(row.what, f"{row.value:.4f}", bar, verdict, row.note)
    console.print(shown)


async def _rate(quick: bool, rounds: int | None, commit: str | None, console: Console) -> Any:
    async with nats_server() as url:
        with console.status("starting") as status, TemporaryDirectory(prefix="bench-negotiation-") as folder:
            figure = FIGURE
            if commit:
                extract(commit, Path(folder))
                figure = against(commit, Path(folder))
            ground = Ground(url, quick, machine.python_with)
            return await measure(figure, ground, rounds or (1 if quick else figure.rounds), status.update)


def main(argv: Sequence[str] | None = None) -> int:
    """Run the benchmark. Return 1 if a side failed, or if ``--check`` was given and a bar was missed."""
    asked = arguments(argv)
    wanted = asked.only or PARTS
    seeds = 4 if asked.quick else asked.seeds
    console = Console(width=None if sys.stdout.isatty() else 200)
    about = machine.description()
    rows: list[Row] = []
    document: dict[str, Any] = {"about": about}
    bad: set[str] = set()
    asked.json.parent.mkdir(parents=True, exist_ok=True)
    if "assignment" in wanted:
        rows.extend(assignment_rows(seeds))
    if "welfare" in wanted:
        found, curve = welfare_rows(seeds)
        rows.extend(found)
        document["welfare"] = curve
        asked.json.with_suffix(".svg").write_text(picture(curve))
    if "prices" in wanted:
        rows.extend(price_rows(jobs=200, seeds=1) if asked.quick else price_rows(jobs=2000, seeds=5))
    simulated_seeds = 1 if asked.quick else min(5, seeds)
    for part, rows_of in (("bursts", burst_rows), ("sharing", sharing_rows), ("overload", overload_rows)):
        if part in wanted:
            rows.extend(rows_of(seeds=simulated_seeds))
    if "batches" in wanted:
        rows.append(batch_row(jobs=30 if asked.quick else 1000, seeds=simulated_seeds))
    if rows:
        show(console, rows)
    if "rate" in wanted:
        outcome = asyncio.run(_rate(asked.quick, asked.rounds, asked.against, console))
        busy = machine.busy(about) or asked.quick
        table.show(console, [outcome], about, busy)
        document["rate"] = table.document([outcome], about, busy)
        bad = {row.verdict for row in outcome.rows}
    document["figures"] = [{**asdict(row), "missed": row.missed} for row in rows]
    asked.json.write_text(json.dumps(document, indent=1) + "\n")
    missed = "missed" in bad or any(row.missed for row in rows)
    return int("failed" in bad or (asked.check and missed))


if __name__ == "__main__":
    sys.exit(main())
