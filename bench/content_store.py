"""``python -m bench.content_store``: what many small blocks cost in the content store, and how fast large ones are put.

Small blocks are put, looked up, read, listed and collected, all in one tree and each in a tree of its own, at 100,000
and at 1,000,000. The bar: a block takes no more processor time in the larger store than in the smaller one, but for
`SLACK`; the time by the clock depends on who else uses the machine and its disk, and is told only. Large blocks are
written next to a plain file, in turns; the bar is a part of that file's rate.

``--quick`` takes a hundredth. Exit status with ``--check``: 1 when a bar is missed.
"""

from __future__ import annotations

import argparse
import json
import os
import resource
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median

from rich.console import Console
from rich.table import Table

from agentbus.content._cid import RAW, Cid, cid_of
from agentbus.content.store import BlockStore, Tree

from . import machine

FEW, MANY, QUICK = 100_000, 1_000_000, 100
SLACK = 1.5
"""How much more processor time a block may take in the larger store: runs on one machine differ by as much."""
LARGE, COUNT, ROUNDS = 1 << 20, 512, 5
PART = 0.7
"""Of a plain file's rate, at which large blocks are written."""
ASKED = 1000
"""Blocks that are looked up at once."""
READ = 100_000
"""Blocks that are looked up and read at most: of a larger store the first ones, since each costs the same."""

Cost = tuple[float, float]
"""Microseconds of processor time for each block, and seconds by the clock for all that the step takes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """One figure, for each of the two stores or rates."""

    what: str
    few: float
    many: float
    unit: str
    seconds: float | None = None
    """By the clock, for the step in the larger store."""
    missed: bool


def block(number: int) -> tuple[Cid, bytes]:
    """A small block."""
    data = b"block %d" % number
    return cid_of(RAW, data), data


def one_tree(store: BlockStore, count: int) -> None:
    """Puts all blocks into one tree."""
    tree = store.begin(Tree(realm="bench"))
    for number in range(count):
        store.write(tree, *block(number))
    store.finish(tree, block(0)[0], count)


def many_trees(store: BlockStore, count: int) -> None:
    """Puts each block into a tree of its own; they are committed together, as those of many who wait at once."""
    for number in range(count):
        tree = store.begin(Tree(realm="bench"))
        cid, data = block(number)
        store.write(tree, cid, data)
        store.finish(tree, cid, len(data), wait=False)
    store.commit()


KINDS = {"one tree": one_tree, "a tree each": many_trees}
LARGE_BLOCKS = "large blocks"
ALL = [LARGE_BLOCKS, *KINDS]


def steps(store: BlockStore, count: int, put: Callable[[BlockStore, int], None]) -> Iterator[tuple[str, Cost]]:
    """What each step costs."""
    read = min(count, READ)

    def timed(what: str, work: Callable[[], object], blocks: int = count) -> tuple[str, Cost]:
        begun, used = time.perf_counter(), time.process_time()
        work()
        return what, ((time.process_time() - used) / blocks * 1e6, time.perf_counter() - begun)

    def has() -> None:
        for at in range(0, read, ASKED):
            assert all(store.has([block(number)[0] for number in range(at, at + ASKED)]))

    def get() -> None:
        for number in range(read):
            cid, data = block(number)
            assert store.get(cid) == data

    yield timed("put", lambda: put(store, count))
    yield timed("look up", has, read)
    yield timed("get", get, read)
    yield timed("list", lambda: sum(1 for _ in store.trees()))
    yield timed("collect", store.collect)
    assert not store.has([block(0)[0]])[0]


def small(count: int, put: Callable[[BlockStore, int], None], folder: Path) -> dict[str, Cost]:
    """Measures all steps in a new store."""
    with tempfile.TemporaryDirectory(dir=folder) as name:
        store = BlockStore(Path(name), limit=64 << 30)
        try:
            return dict(steps(store, count, put))
        finally:
            store.close()


def large(folder: Path, count: int) -> tuple[float, float]:
    """MB/s of a plain file and of the store, up to where a sync would begin; the medians of several rounds."""
    data = os.urandom(LARGE)
    plain: list[float] = []
    stored: list[float] = []
    for _ in range(ROUNDS):
        with tempfile.TemporaryDirectory(dir=folder) as name:
            with Path(name, "plain").open("wb", buffering=0) as file:
                begun = time.perf_counter()
                for _ in range(count):
                    file.write(data)
                plain.append(LARGE * count / 1e6 / (time.perf_counter() - begun))
                os.fsync(file.fileno())
            store = BlockStore(Path(name, "store"), limit=64 << 30)
            tree = store.begin(Tree(realm="bench"))
            cids = [Cid(RAW, os.urandom(32)) for _ in range(count)]
            begun = time.perf_counter()
            for cid in cids:
                store.write(tree, cid, data)
            stored.append(LARGE * count / 1e6 / (time.perf_counter() - begun))
            store.close()
    return median(plain), median(stored)


def run(folder: Path, kinds: Sequence[str], quick: bool, tell: Callable[[str], None]) -> Iterator[Row]:
    """All figures."""
    few, many = (FEW // QUICK, MANY // QUICK) if quick else (FEW, MANY)
    if LARGE_BLOCKS in kinds:
        tell(LARGE_BLOCKS)
        plain, stored = large(folder, COUNT // QUICK if quick else COUNT)
        what = f"{LARGE_BLOCKS}: plain file, store"
        yield Row(what=what, few=plain, many=stored, unit="MB/s", missed=stored < PART * plain)
    for name in (kind for kind in KINDS if kind in kinds):
        tell(f"{few:,} blocks, {name}")
        small_store = small(few, KINDS[name], folder)
        tell(f"{many:,} blocks, {name}")
        for what, (cost, seconds) in small(many, KINDS[name], folder).items():
            before = small_store[what][0]
            missed = cost > before * SLACK and cost > 1  # below a microsecond, the clock and the first call count
            yield Row(what=f"{name}: {what}", few=before, many=cost, unit="µs/block", seconds=seconds, missed=missed)


def main(argv: Sequence[str] | None = None) -> int:
    """Measures and prints."""
    parser = argparse.ArgumentParser(prog="python -m bench.content_store", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="a hundredth of the blocks: whether it works, no numbers")
    parser.add_argument(
        "--folder", type=Path, help="a folder on the disk to measure; by default the one for temporary files"
    )
    parser.add_argument("--only", nargs="+", choices=ALL, help="some of the figures")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the figures there, too")
    parser.add_argument("--check", action="store_true", help="exit with 1 when a bar is missed")
    asked = parser.parse_args(argv)
    console = Console()
    about = machine.description()
    with console.status("starting") as status:
        rows = list(run(asked.folder or Path(tempfile.gettempdir()), asked.only or ALL, asked.quick, status.update))
    table = Table("figure", "fewer", "more", "unit", "seconds", "bar")
    for row in rows:
        table.add_row(
            row.what,
            f"{row.few:,.1f}",
            f"{row.many:,.1f}",
            row.unit,
            f"{row.seconds or 0:,.1f}",
            "missed" if row.missed else "met",
        )
    console.print(table)
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / (1 << 20 if sys.platform == "darwin" else 1 << 10)
    console.print(f"memory: {peak:,.0f} MiB at most" + (", preliminary: others used the machine" * machine.busy(about)))
    if asked.json:
        document = {"about": about, "memory MiB": peak, "rows": [asdict(row) for row in rows]}
        asked.json.write_text(json.dumps(document, indent=1) + "\n")
    return int(asked.check and any(row.missed for row in rows))


if __name__ == "__main__":
    sys.exit(main())
