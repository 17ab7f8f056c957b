"""``python -m bench.blackboard``: how fast a team's blackboards converge, and how much traffic that takes.

The benchmark runs in the library's simulation, in virtual time, with delays of 1 to 5 ms. The seed determines all
randomness. Times are counted in periods, from the write until all boards are equal. The table shows the median and the
maximum over the seeds.

* ``one``: one node writes one note.
* ``all``: each node writes its own note and adds to a shared counter.
* ``loss``: like ``all``, but a fifth of all messages are lost.
* ``heal``: each half of a partitioned team writes 50 notes. The time starts when the partition ends.
* ``newcomer``: a node joins a team that has 1,000 notes of 100 bytes.
* ``rest``: the bytes that a node sends per period, including framing, with 1,000 notes and no changes.
* ``busy``: the bytes that a node sends per period while each node writes a note of 16 bytes in every period.
* ``deployments``: the size of a board after 100 rolling deployments with new node names, relative to its size after 5.
  Each node adds to 20 counters just after its start and just before its stop, and a wrong count fails the run. This
  figure is measured only with ``--only``.

A period is 0.2 s with `local()`, 0.5 s with `lan()`, and 2 s with `wan()`. A node's traffic grows with the team only
while the nodes write.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median
from typing import Any

from rich.console import Console
from rich.table import Table

from agentbus import Agent, Context, Peer, PeerId, cooperative
from agentbus.blackboard import Blackboard, Seat, local
from agentbus.blackboard._codec import BoardStatusRequest
from agentbus.errors import AgentBusError
from agentbus.limits import Watcher
from agentbus.membership import Membership
from agentbus.messaging._encoding._serialization import full_name
from agentbus.testing import Simulation
from agentbus.transports._interface import FrameGuard, Job, Opened, Transport
from examples.bench.v1.bench_pb2 import Answer, Question

from ._harness.table import number

RESULTS = Path(__file__).parent / "results" / "blackboard.json"
SIZES = (8, 32, 128)
SEEDS = 10
TEAM = "team"
PERIOD_S = local().period_s
NOTES = 1_000
COUNTERS = [f"sold/{product}" for product in range(20)]
WATCHED = 50
"""The number of periods during which bytes are counted."""


class Mate(Agent):
    """An agent with a policy, which it needs to get a seat at the board."""

    @cooperative(Question, Answer)
    async def do(self, job: Question, ctx: Context) -> Answer:
        return Answer()

    @do.cost
    def cost(self, job: Question) -> float:
        return 0.0


class Everyone:
    """A membership view in which all nodes are alive. Membership has its own benchmark."""

    def __init__(self) -> None:
        self.nodes: list[str] = []

    def alive(self) -> Sequence[Peer]:
        """Return a peer for each board."""
        answers = (full_name(BoardStatusRequest),)
        return [Peer(id=PeerId(TEAM, 1), node=node, answers=answers) for node in self.nodes]

    def get(self, name: str) -> Peer | None:
        """Return None. The benchmark never looks up a peer by name."""
        return None


class Scales(FrameGuard):
    """A guard, shared by all nodes, that trusts every sender and counts the frames and bytes that are sent."""

    def __init__(self) -> None:
        self.watcher: Watcher | None = None
        self.frames = 0
        self.bytes = 0

    @property
    def overhead(self) -> int:
        """The bytes reserved for the sender's name and epoch."""
        return 100

    def begin(self, transport: Transport, *, realm: str, node: str, clock_us: Callable[[], int]) -> None:
        """Do nothing when a node starts."""

    def end(self) -> None:
        """Do nothing when a node stops."""

    def vouch(self, name: str) -> None:
        """Allow every name."""

    def claim(self, consumer: str, opened: Opened, job: Job, then: Callable[[Job, AgentBusError | None], None]) -> None:
        """Treat every job as new."""
        then(job, None)

    def seal(self, body: bytes, *, subject: str, reply: str, source: str, epoch: int, durable: bool) -> bytes:
        """Count the frame, and prefix it with its sender and epoch."""
        self.frames += 1
        self.bytes += len(body)
        return f"{source}|{epoch}|".encode() + body

    def open(self, sealed: bytes, *, subject: str, reply: str, ear: str, durable: bool) -> tuple[bytes, Opened]:
        """Trust the sender and epoch that the frame states."""
        source, epoch, body = sealed.split(b"|", 2)
        return body, Opened(source.decode(), int(epoch), 1)


class Team:
    """Boards on nodes of one simulation."""

    def __init__(self, sim: Simulation) -> None:
        self.sim = sim
        self.view = Everyone()
        self.scales = Scales()
        self.boards: list[Blackboard] = []
        self.seats: list[Seat] = []

    async def join(self) -> None:
        """Add a node to the team."""
        board, mate = Blackboard(local()), Mate()
        name = f"n{len(self.boards)}"
        self.view.nodes.append(name)
        await self.sim.node(name, agents={TEAM: board, name: mate}, peers=self.view, guard=self.scales)
        self.boards.append(board)
        self.seats.append(board.seat(mate, "do"))

    async def periods(self) -> float:
        """Periods from now until all boards are the same."""
        began = self.sim.now()
        await self.sim.until(lambda: len({board.board.root for board in self.boards}) == 1)
        return (self.sim.now() - began) / PERIOD_S


async def gathered(sim: Simulation, size: int) -> Team:
    """Return an idle team of `size` nodes."""
    team = Team(sim)
    for _ in range(size):
        await team.join()
    sim.link(delay_s=(0.001, 0.005))
    await sim.sleep(5 * PERIOD_S)
    return team


async def one(sim: Simulation, size: int) -> float:
    """Return the periods to converge after one node writes."""
    team = await gathered(sim, size)
    team.seats[0].put("x", 1)
    return await team.periods()


async def everybody(sim: Simulation, size: int, loss: float = 0.0) -> float:
    """Return the periods to converge after all nodes write."""
    team = await gathered(sim, size)
    sim.link(delay_s=(0.001, 0.005), loss=loss)
    for index, seat in enumerate(team.seats):
        seat.put(f"k{index}", index)
        seat.add("n")
    return await team.periods()


async def lossy(sim: Simulation, size: int) -> float:
    """Like `everybody`, but a fifth of the messages are lost."""
    return await everybody(sim, size, 0.2)


async def heal(sim: Simulation, size: int) -> float:
    """Return the periods to converge after a partition ends."""
    team = await gathered(sim, size)
    sim.partition(team.view.nodes[: size // 2], [*team.view.nodes[size // 2 :], "broker"])
    for index in range(50):
        team.seats[index % (size // 2)].put(f"left {index}", index)
        team.seats[size // 2 + index % (size // 2)].put(f"right {index}", index)
    await sim.sleep(30 * PERIOD_S)
    sim.heal()
    return await team.periods()


async def newcomer(sim: Simulation, size: int) -> float:
    """Return the periods until a new node has a copy of a full board."""
    team = await gathered(sim, size)
    await fill(team)
    await team.join()
    return await team.periods()


async def fill(team: Team) -> None:
    """Write 1,000 notes, and wait until every board has them."""
    for index in range(NOTES):
        team.seats[0].put(f"note/{index}", "x" * 100)
    await team.periods()
    await team.sim.sleep(60 * PERIOD_S)  # until the notes are no longer spread as news


async def rest(sim: Simulation, size: int) -> float:
    """Return the bytes per node and period while nothing changes."""
    team = await gathered(sim, size)
    await fill(team)
    before = team.scales.bytes
    await sim.sleep(WATCHED * PERIOD_S)
    return (team.scales.bytes - before) / size / WATCHED


async def busy(sim: Simulation, size: int) -> float:
    """Return the bytes per node and period while all nodes keep writing."""
    team = await gathered(sim, size)
    before = team.scales.bytes
    for index in range(WATCHED):
        for number_, seat in enumerate(team.seats):
            seat.put(f"where/{number_}", b"%16d" % index)
        await sim.sleep(PERIOD_S)
    return (team.scales.bytes - before) / size / WATCHED


async def deployments(sim: Simulation, size: int) -> float:
    """Return the bytes of a board after 100 deployments, divided by its bytes after 5."""
    sim.link(delay_s=(0.001, 0.005))
    running: dict[str, Blackboard] = {}
    sizes: list[int] = []
    for release in range(101):
        for copy in range(size):
            name = f"shop-{release}-{copy}"
            running[name] = Blackboard()
            await sim.node(name, agents={"members": Membership(), TEAM: running[name]})
            sell(running[name])
            await sim.sleep(1.5)
            if release:
                replaced = f"shop-{release - 1}-{copy}"
                sell(running.pop(replaced))
                await sim.stop(replaced)
        exact = dict.fromkeys(COUNTERS, size * (2 * release + 1))
        await sim.until(lambda exact=exact: all(board.seat().counts() == exact for board in running.values()))
        sizes.append(max(board.status().bytes for board in running.values()))
    return sizes[100] / sizes[5]


def sell(board: Blackboard) -> None:
    """Add 1 to each counter."""
    for counter in COUNTERS:
        board.seat().add(counter)


FIGURES: dict[str, tuple[Callable[[Simulation, int], Coroutine[Any, Any, float]], str]] = {
    "one": (one, "periods"),
    "all": (everybody, "periods"),
    "loss": (lossy, "periods"),
    "heal": (heal, "periods"),
    "newcomer": (newcomer, "periods"),
    "rest": (rest, "bytes per node and period"),
    "busy": (busy, "bytes per node and period"),
    "deployments": (deployments, "times the size after 5"),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """One figure at one size."""

    figure: str
    nodes: int
    unit: str
    median: float
    greatest: float
    seeds: int


def measured(name: str, size: int, seeds: int) -> Row:
    """Measure one figure with `seeds` seeds. An error of the simulation propagates, and names its seed."""
    figure, unit = FIGURES[name]

    def run(seed: int) -> float:
        return Simulation(seed).run(lambda sim: figure(sim, size))

    values = [run(seed) for seed in range(seeds)]
    return Row(figure=name, nodes=size, unit=unit, median=median(values), greatest=max(values), seeds=seeds)


def main(argv: Sequence[str] | None = None) -> int:
    """Run the benchmark, and print and write the results."""
    parser = argparse.ArgumentParser(prog="python -m bench.blackboard", description=__doc__)
    usual = [name for name in FIGURES if name != "deployments"]
    parser.add_argument("--only", nargs="+", choices=list(FIGURES), default=usual, metavar="NAME")
    parser.add_argument("--sizes", nargs="+", type=int, default=SIZES, help="numbers of nodes (default: 8 32 128)")
    parser.add_argument(
        "--seeds", type=int, default=SEEDS, help="number of seeds (default: 10); byte counts use one seed"
    )
    parser.add_argument("--json", type=Path, default=RESULTS, metavar="FILE", help=f"output file (default: {RESULTS})")
    options = parser.parse_args(argv)
    rows: list[Row] = []
    for name in options.only:
        seeds = options.seeds if FIGURES[name][1] == "periods" else 1
        rows += [measured(name, size, seeds) for size in options.sizes]
    table = Table(title="Blackboard, in virtual time", title_justify="left")
    for heading in ("figure", "nodes", "median", "max", "unit", "seeds"):
        table.add_column(heading)
    for row in rows:
        table.add_row(row.figure, str(row.nodes), number(row.median), number(row.greatest), row.unit, str(row.seeds))
    Console().print(table)
    options.json.parent.mkdir(parents=True, exist_ok=True)
    options.json.write_text(json.dumps([asdict(row) for row in rows], indent=2) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
