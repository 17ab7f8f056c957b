"""Times everyday paths beside a reference. Run it on Linux: python -m bench.paths [PART ...] [--quick] [--check]

* `parsing`: a declared message whose sender has added fields, against protobuf's parser for the same type.
* `gateway`: a request over plain HTTP, against a Starlette application that calls the same agent through `from_dict`.
* `dicts`: `from_dict` for lists of numbers, against protobuf's `ParseDict`.
* `series`: one signal of a turn, and one retry of a dead letter, in a long series against a short one, in a simulation.
* `simulation`: an idle day with `Simulation.sleep`, extrapolated from a shorter time.
* `start`: the time until the README's `hello.py` answers, against the same program in FastStream. Both run in the
  environment of the peers (see `make bench`), with cached bytecode, and connect to a server that is already running.

The sides alternate, and each figure is the median of the rounds. `gateway` and `start` judge the elapsed time, and also
print the ratio of the servers' CPU times. The other parts measure CPU time.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
from collections.abc import Callable
from functools import partial
from statistics import median
from typing import Any

from google.protobuf import descriptor_pool, json_format, message_factory

from agentbus import Agent, Context, Message, from_dict, on, rpc
from agentbus.entities import Entity, EntityContext
from agentbus.testing import Simulation

from ._figures.http_requests import gateway_times
from ._figures.program_start import start_times

DAY_S = 86_400


class Row(Message, package="paths.old"):
    name: str
    count: int


class Table(Message, package="paths.old"):
    rows: list[Row]
    floats: list[float]
    integers: list[int]


class NewRow(Message, package="paths.new"):
    name: str
    count: int
    note: str = ""


class NewTable(Message, package="paths.new"):
    rows: list[NewRow]


def plain_table() -> Any:
    """Return `Table` as protobuf's own class."""
    pool = descriptor_pool.DescriptorPool()
    for kind in Row, Table:
        pool.AddSerializedFile(kind.DESCRIPTOR.file.serialized_pb)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName(Table.DESCRIPTOR.full_name))


def cpu_s(call: Callable[[], object], repeats: int = 1) -> float:
    start = time.process_time()
    for _ in range(repeats):
        call()
    return (time.process_time() - start) / repeats


def alternate(calls: list[Callable[[], object]], rounds: int, repeats: int) -> list[float]:
    times = [[cpu_s(call, repeats) for call in calls] for _ in range(1 + rounds)][1:]
    return [median(side) for side in zip(*times, strict=True)]


def report(what: str, ours_s: float, theirs_s: float, limit: float | None = None, note: str = "") -> bool:
    """Print one comparison, and return whether it is within its limit."""
    is_met = limit is None or ours_s <= limit * theirs_s
    verdict = "" if limit is None else f" (limit {limit:g}x, {'met' if is_met else 'MISSED'})"
    print(f"{what}: {ours_s * 1e3:.4g} ms against {theirs_s * 1e3:.4g} ms, {ours_s / theirs_s:.2f}x{verdict}{note}")
    return is_met


def parsing(rounds: int) -> list[bool]:
    plain, results = plain_table(), list[bool]()
    for count in 145_000, 100, 1:
        data = NewTable(rows=[NewRow(name=f"n{n}", count=n, note="x") for n in range(count)]).SerializeToString()
        calls: list[Callable[[], object]] = [partial(kind.FromString, data) for kind in (Table, plain)]
        first_s = cpu_s(calls[0])
        ours_s, theirs_s = alternate(calls, rounds, max(1, 10_000 // count))
        if not results:  # Only the first message with a new field is examined in Python.
            what = f"parsing the first message with an added field, {len(data):,} bytes"
            results.append(report(what, first_s, theirs_s, 8))
        results.append(report(f"parsing with a field added to each row, {len(data):,} bytes", ours_s, theirs_s, 8))
    return results


def dicts(rounds: int) -> list[bool]:
    plain = plain_table()
    for name, values in ("floats", [n / 7 for n in range(1536)]), ("integers", list(range(50_000))):
        calls: list[Callable[[], object]] = [
            partial(from_dict, Table, {name: values}),
            lambda value={name: values}: json_format.ParseDict(value, plain()),
        ]
        ours_s, theirs_s = alternate(calls, rounds, 50_000 // len(values))
        report(f"from_dict with {len(values):,} {name}", ours_s, theirs_s)
    return []


class Plain(Agent):
    @rpc(Row, Row)
    async def echo(self, row: Row, ctx: Context) -> Row:
        return row


class Durable(Agent):
    @rpc(Row, Row, durable=True)
    async def echo(self, row: Row, ctx: Context) -> Row:
        return row


class Counter(Entity):
    state = Row

    @rpc(Row, Row, key="name")
    async def add(self, row: Row, ctx: EntityContext[Row]) -> Row:
        ctx.state.count += row.count
        return ctx.state


def simulation(rounds: int) -> list[bool]:
    async def idle(kind: type[Agent], seconds: float, sim: Simulation) -> None:
        node = await sim.node("a", agents=[kind()])
        await node.request(Row(name="a", count=1), Row, to=kind.__name__.lower())
        await sim.sleep(60)
        spent_s = time.process_time()
        await sim.sleep(seconds)
        print(f"an idle simulated day, {names[kind]}: {(time.process_time() - spent_s) * DAY_S / seconds:.1f} s")

    names: dict[type[Agent], str] = {Plain: "a plain agent", Durable: "a durable turn", Counter: "an entity"}
    for kind in names:
        Simulation(limit_s=DAY_S).run(partial(idle, kind, 400 * rounds))
    return []


class Collector(Agent):
    is_broken = True

    @rpc(Row, Row, durable=True, signals=(Row,))
    async def collect(self, row: Row, ctx: Context) -> Row:
        for _ in range(row.count):
            await ctx.receive(Row)
        return row

    @on(Row, durable="collector", max_deliver=1)
    async def take(self, row: Row, ctx: Context) -> None:
        if self.is_broken:
            raise ValueError("broken on purpose")


async def signal_s(count: int, sim: Simulation) -> float:
    node = await sim.node("a", agents=[Collector()])
    turn = await node.submit(Collector.collect, Row(name="a", count=count), to="collector", id="a")
    start_s = time.process_time()
    for number in range(count):
        await turn.signal(Row(name="a", count=number))
        await sim.sleep(0.1)
    await turn.result()
    await sim.sleep(3)  # The signals are acknowledged later.
    return (time.process_time() - start_s) / count


async def retry_s(count: int, sim: Simulation) -> float:
    node = await sim.node("a", agents=[collector := Collector()])
    for number in range(count):
        await node.publish(Row(name="a", count=number), durable=True)
    await sim.sleep(3)
    collector.is_broken = False
    letters = await node.dead_letters.ls()
    start_s = time.process_time()
    for letter in letters:
        await node.dead_letters.retry(letter.number)
    return (time.process_time() - start_s) / len(letters)


def series(rounds: int) -> list[bool]:
    counts, results = (20, 20, 40 * rounds), list[bool]()  # The first run loads the modules.
    for what, scenario in ("a signal", signal_s), ("a retry of a dead letter", retry_s):
        _, short_s, long_s = (Simulation().run(partial(scenario, count)) for count in counts)
        results.append(report(f"{what} among {counts[2]}, and among {counts[1]}", long_s, short_s, 2))
    return results


def gateway(rounds: int) -> list[bool]:
    return [
        report(f"gateway, {what}", ours.elapsed_s, theirs.elapsed_s, 1.5, f", CPU {ours.cpu_s / theirs.cpu_s:.2f}x")
        for what, (ours, theirs) in asyncio.run(gateway_times(rounds)).items()
    ]


def start(rounds: int) -> list[bool]:
    ours, theirs = asyncio.run(start_times(rounds))
    return [report("start of hello.py", ours.elapsed_s, theirs.elapsed_s, 1, f", CPU {ours.cpu_s / theirs.cpu_s:.2f}x")]


PARTS = {part.__name__: part for part in (parsing, gateway, dicts, series, simulation, start)}

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", choices=PARTS, metavar="PART", help="the parts to run (default: all)")
    parser.add_argument("--quick", action="store_true", help="run a smoke test, too short for valid results")
    parser.add_argument("--check", action="store_true", help="exit with status 1 if a figure is outside its limit")
    options = parser.parse_args()
    met = [each for name in options.parts or PARTS for each in PARTS[name](2 if options.quick else 9)]
    sys.exit(options.check and not all(met))
