"""Processes that use a store at once, and that are killed."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ONE = """
import sqlite3, sys, tempfile, time  # sqlite3: so that its import is not among the calls
from pathlib import Path
from agentbus.content.store import BlockStore
from tests.content.store.blocks import block, stored, whole
from tests.content.store.killed import LIMIT, SIZE, durable, forked, life

part, parts, points = map(int, sys.argv[1:])
DAYS = 2 * 24 * 3600
with tempfile.TemporaryDirectory() as folder:
    code, calls = forked(lambda: life(Path(folder, "store"), Path(folder, "diary")))
    assert code == 0 and calls > points, (code, calls)

for point in range(part, points, parts):
    with tempfile.TemporaryDirectory() as name:
        folder, diary = Path(name, "store"), Path(name, "diary")
        at = 1 + point * calls // points
        code, _ = forked(lambda: life(folder, diary), calls=at)
        assert code == -9 or (code == 0 and at > 0.9 * calls), (at, code)  # one life takes fewer calls than another
        store = BlockStore(folder, limit=LIMIT)
        kept = durable(diary)
        lost = [seed for seed in kept if not whole(store, seed, size=SIZE)]
        assert not lost, f"killed at call {at} of {calls}: {lost} lost"
        if diary.exists() and "?u" in diary.read_text():
            assert store.get(block("u/0", SIZE)[0]), f"killed at call {at} of {calls}: the download is lost"
        for tree in store.trees():
            if tree.complete:
                seed = next(each for each in ("a", "b", "c", "copy") if block(f"{each}/0", SIZE)[0] == tree.root)
                assert whole(store, seed, size=SIZE), f"killed at call {at} of {calls}: half of {seed} is there"
        store.close()
        code, _ = forked(lambda: life(folder, diary))
        assert code == 0, f"killed at call {at} of {calls}: the next process fails"
        store = BlockStore(folder, limit=LIMIT, clock=lambda: time.time() + DAYS)
        for tree in store.trees():
            store.unpin(tree.root, tree.realm)
        store.collect()
        left = stored(folder), len(list(store.trees())), len(list((folder / "segments").iterdir()))
        assert left == (0, 0, 0), f"killed at call {at} of {calls}: {left} left"
        store.close()
"""

MANY = """
import os, sys
from pathlib import Path
from random import Random
from agentbus.content.store import BlockStore
from tests.content.store.blocks import REALM, stored, whole
from tests.content.store.killed import LIMIT, SIZE, crowd, durable, forked

base = Path(sys.argv[1])
seeds = range(1, 6)
rng = Random(7)
children = []
for seed in seeds:
    child = os.fork()
    if child == 0:
        code = 1
        try:
            diary = base / f"diary{seed}"
            for life in range(3 if seed % 2 else 0):  # killed three times, at any point
                at = rng.randrange(500, 9000)
                killed, _ = forked(lambda: crowd(base / "store", diary, seed * 100 + life, 50), calls=at)
                assert killed == -9, killed
            ended, _ = forked(lambda: crowd(base / "store", diary, seed, 12))
            code = int(ended != 0)
        finally:
            os._exit(code)
    children.append(child)
codes = [os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) for child in children]
assert codes == [0] * len(children), codes
store = BlockStore(base / "store", limit=LIMIT)
for seed in seeds:
    lost = [name for name in durable(base / f"diary{seed}") if not whole(store, name, size=SIZE)]
    assert not lost, lost
for tree in list(store.trees()):
    store.drop(tree.id)
store.collect()
assert stored(base / "store") == 0
store.close()
"""


def run(program: str, *given: object) -> None:
    """Runs a program in a process without threads, which can fork."""
    command = [sys.executable, "-c", program, *map(str, given)]
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr


@pytest.mark.extended
@pytest.mark.parametrize("part", range(4))
def test_process_killed_at_any_point_loses_and_leaves_nothing(part: int) -> None:
    run(ONE, part, 4, 100)


def test_processes_use_a_store_at_once_and_some_are_killed(tmp_path: Path) -> None:
    run(MANY, tmp_path)
