"""``python -m bench.data [PART...]``: the safety, accuracy and speed of private data analysis.

* ``budget``: 1,000 questions, 30 at once, while the owner is killed ten times and the broker is wiped;
* ``mean``: the root-mean-square error of a mean age with one owner and with four owners;
* ``margin``: how many of 1,000 true counts are within the margin;
* ``rows``: the same for counts, sums and means of a table with up to five rows for each person;
* ``overlap``: the result and the CPU time of intersecting two lists of 10,000 entries.

The noise is not seeded, so the figures vary between runs. The exit status is 1 if a bar is missed.

In ``budget``, the sum of epsilon over all distinct answers may not exceed what the terms allow. ``mean`` makes 300 runs
on 10,000 rows, with bounds of 0 and 100 and an epsilon of 0.1. A margin should cover 95% of the true values. The
overlap must equal the intersection of Python's sets.
"""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from random import Random
from statistics import fmean

from agentbus import AgentBusError, Node
from agentbus.data import Count, ListOwner, Mean, Statistic, Sum, TableOwner, Terms, ask, overlap
from agentbus.data._owner_folder import read_records
from agentbus.errors import BudgetExceeded
from agentbus.observability._log_setup import configure

from ._harness.broker import Broker

URL = "memory://data"
_RANDOM = Random(1)
AGES = [int(_RANDOM.triangular(18, 95, 65)) for _ in range(10_000)]
BUDGET = 8
TERMS = f'person = "id"\nepsilon = {BUDGET}\naskers = ["a"]\n[columns]\nage = {{ from = 0, to = 100 }}\n'
missed: list[str] = []


def show(name: str, value: str, reference: str, bar: str, met: bool) -> None:
    print(f"{name}: {value} (reference: {reference}; bar: {bar}) {'met' if met else 'MISSED'}", flush=True)
    if not met:
        missed.append(name)


def write_table(path: Path, ages: Sequence[int]) -> Path:
    path.write_text("id,age\n" + "".join(f"{number},{age}\n" for number, age in enumerate(ages)))
    return path


def everybody(number: int) -> list[str]:
    """Return a filter that matches all rows. Each number makes a new question, which gets new noise."""
    return [f"age < {101 + number}"]


async def ask_often(
    node: Node, question: Callable[[list[str]], Count | Sum | Mean], times: int, epsilon: float, to: list[str]
) -> list[Statistic]:
    """Ask for the same statistic with new noise each time, 50 times at once."""
    results: list[Statistic] = []
    for start in range(0, times, 50):
        runs = range(start, min(times, start + 50))
        results += await asyncio.gather(*(ask(node, question(everybody(run)), epsilon=epsilon, to=to) for run in runs))
    return results


@asynccontextmanager
async def owners(folder: Path, count: int) -> AsyncGenerator[tuple[Node, list[str]]]:
    """Divide the ages among owners, and yield an asker and the owners' names."""
    terms = Terms(person="id", epsilon=1000, askers=["a"], columns={"age": {"from": 0, "to": 100}})
    names = [f"owner-{number}-of-{count}" for number in range(count)]
    async with AsyncExitStack() as stack:
        for number, name in enumerate(names):
            table = write_table(folder / f"{name}.csv", AGES[number::count])
            owner = TableOwner(table, terms, folder=folder / name, new=True)
            await stack.enter_async_context(Node(URL, name=name, agents=[owner]))
        yield await stack.enter_async_context(Node(URL, name="a")), names


async def budget(folder: Path) -> None:
    write_table(folder / "table.csv", AGES)
    (folder / "terms.toml").write_text(TERMS)
    broker = Broker(folder)
    words = f"-m agentbus data serve table.csv --terms terms.toml --folder state --name north --url {broker.url}"
    received: set[tuple[int, float]] = set()
    questions, finished, refused = iter(range(1000)), list[int](), list[int]()

    async def serve(*options: str) -> asyncio.subprocess.Process:
        arguments = (*words.split(), *options)
        return await asyncio.create_subprocess_exec(sys.executable, *arguments, cwd=folder, stderr=subprocess.DEVNULL)

    async def keep_asking(node: Node, number: int) -> None:
        while True:
            try:
                result = await ask(node, Count(where=everybody(number)), epsilon=0.01, to="north", timeout_s=2)
                return received.add((number, result.value))
            except BudgetExceeded:
                return refused.append(number)
            except AgentBusError as error:
                if not error.retryable:
                    raise
                await asyncio.sleep(0.2)

    async def work(node: Node) -> None:
        for number in questions:
            await keep_asking(node, number)
            await keep_asking(node, number // 2)  # a forgotten answer would come back with other noise
            finished.append(number)

    await broker.start()
    owner = await serve("--new")
    try:
        async with Node(broker.url, name="a") as node, asyncio.timeout(600), asyncio.TaskGroup() as group:
            for _ in range(30):
                group.create_task(work(node))
            for kill in range(1, 11):
                while len(finished) < 80 * kill:
                    if owner.returncode is not None:
                        raise RuntimeError(f"the owner has ended with status {owner.returncode}")
                    await asyncio.sleep(0.005)
                owner.kill()
                await owner.wait()
                if kill == 5:
                    await broker.stop(kill=True)
                    shutil.rmtree(folder / "jetstream")
                    await broker.start()
                owner = await serve()
    finally:
        if owner.returncode is None:
            owner.kill()
        await owner.wait()
        await broker.stop()
    recorded = sum(record["millionths"] for record in read_records(folder / "state")) / 1e6
    value = f"epsilon {len(received) / 100:g} received, {recorded:g} recorded, {len(set(refused))} questions refused"
    met = len(received) / 100 <= recorded <= BUDGET
    show("1,000 questions with ten kills and a wiped broker", value, f"terms of {BUDGET}", "never above", met)


async def mean(folder: Path) -> None:
    for count, reference, bar in ((1, 0.14, 0.17), (4, 0.29, 0.35)):
        async with owners(folder, count) as (node, names):
            results = await ask_often(node, lambda where: Mean("age", where=where), 300, 0.1, names)
        errors = [result.value - fmean(AGES) for result in results]
        error = fmean(each**2 for each in errors) ** 0.5
        within = fmean(abs(each) <= result.margin for each, result in zip(errors, results, strict=True))
        value = f"{error:.3f} years, {within:.1%} within the margin"
        show(f"error of a mean age, owners: {count}", value, f"{reference} years", f"<= {bar}", error <= bar)


async def margin(folder: Path) -> None:
    async with owners(folder, 2) as (node, names):
        results = await ask_often(node, Count, 1000, 0.1, names)
    share = fmean(abs(result.value - len(AGES)) <= result.margin for result in results)
    show("true counts within the margin, two owners", f"{share:.1%}", "95%", "93% to 98%", 0.93 <= share <= 0.98)


async def several_rows(folder: Path) -> None:
    visits = [(person, age) for person, age in enumerate(AGES[:1000]) for _ in range(1 + person % 5)]
    (folder / "visits.csv").write_text("id,age\n" + "".join(f"{person},{age}\n" for person, age in visits))
    columns = {"age": {"from": 0, "to": 100}}
    terms = Terms(person="id", epsilon=10_000, askers=["a"], columns=columns, rows_per_person=5)
    owner = TableOwner(folder / "visits.csv", terms, folder=folder / "state", new=True)
    ages = [age for _, age in visits]
    questions: dict[str, tuple[Callable[[list[str]], Count | Sum | Mean], float]] = {
        "counts": (Count, len(ages)),
        "sums": (lambda where: Sum("age", where=where), sum(ages)),
        "means": (lambda where: Mean("age", where=where), fmean(ages)),
    }
    async with Node(URL, name="north", agents=[owner]), Node(URL, name="a") as node:
        for name, (question, true) in questions.items():
            results = await ask_often(node, question, 1000, 0.5, ["north"])
            share = fmean(abs(result.value - true) <= result.margin for result in results)
            title = f"true {name} within the margin, up to five rows for each person"
            show(title, f"{share:.1%}", "95%", "93% to 98%", 0.93 <= share <= 0.98)


async def intersection(folder: Path) -> None:
    ours, theirs = ([f"DE{number:020}" for number in range(start, start + 10_000)] for start in (0, 9000))
    (folder / "list.csv").write_text("\n".join(["iban", *theirs]))
    began = time.process_time()  # The owner hashes its list when it is created.
    owner = ListOwner(folder / "list.csv", column="iban", askers=["a"], most=10_000, folder=folder / "state", new=True)
    async with Node(URL, name="b", agents=[owner]), Node(URL, name="a") as node:
        common = await overlap(node, ours, to="b")
        took_s = time.process_time() - began
    exact = common == set(ours) & set(theirs)
    value = f"{'exact' if exact else 'wrong'}, {took_s:.1f} s of CPU time on both sides, with the owner's start"
    show("overlap of two lists of 10,000", value, "Python's sets, 5.3 s", "exact, <= 8 s", exact and took_s <= 8)


def main(arguments: list[str]) -> int:
    parts = {"budget": budget, "mean": mean, "margin": margin, "rows": several_rows, "overlap": intersection}
    if set(arguments) - set(parts):
        print(__doc__)
        return 0 if "--help" in arguments else 2
    configure("error")
    for name in arguments or parts:
        with tempfile.TemporaryDirectory() as folder:
            asyncio.run(parts[name](Path(folder)))
    return int(bool(missed))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
