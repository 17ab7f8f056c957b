"""A random history of two stores, checked against a model after every step. Run as a program, because it forks.

The model records what must be kept, and the widest access that may have been granted. A killed process may or may not
have finished its operation, so it can only widen what is allowed and narrow what is required.
"""

from __future__ import annotations

import shutil
import sys
from contextlib import suppress
from pathlib import Path
from random import Random

from agentbus.content._add import Addition, add
from agentbus.content._node_backend import open_store
from agentbus.content.gateway._path_resolution import PublicBlocks
from agentbus.content.store import BlockStore, Tree
from agentbus.errors import ContentNotFound
from agentbus.testing import Simulation
from tests.content.replicas.test_nodes import World
from tests.content.store.killed import forked

STORES = ("a", "b")
PRIVATE, MEMBERS, PUBLIC = range(3)
TERMS = {PRIVATE: {"readers": ("anna",)}, MEMBERS: {}, PUBLIC: {"public": True}}
SHARED = Random(0).randbytes(1 << 20)
FILES = {"note": b"a note", "secret": b"a secret", "v1": SHARED + b"one", "v2": SHARED + b"two"}
IN_FOLDER = ("note", "v1")


def put(store, source, access):
    terms = Tree(realm="default", pinned=True, **TERMS[access])
    return add(Addition(store, terms), source, lambda *_: None)


class Machine:
    def __init__(self, world, rng):
        self.world, self.rng = world, rng
        folder = world.folder / "folder"
        folder.mkdir()
        for name in IN_FOLDER:
            (folder / name).write_bytes(FILES[name])
        self.sources = {**FILES, "folder": folder}
        scratch = BlockStore(world.folder / "scratch", limit=1 << 30)
        self.roots = {name: put(scratch, source, MEMBERS) for name, source in self.sources.items()}
        scratch.close()
        self.pinned = {}  # by store and item: the access that is certain
        self.granted = {}  # by store and item: the widest access that is possible

    def allowed(self, store, item):
        holders = (item, "folder") if item in IN_FOLDER else (item,)
        return max(self.granted.get((store, each), -1) for each in holders)

    def grant(self, store, item, access):
        self.granted[store, item] = max(self.granted.get((store, item), -1), access)

    def in_child(self, store, work):
        """Runs `work` in a forked process, which is often killed. Returns whether it finished."""
        calls = self.rng.choice([None, self.rng.randrange(1, 1800)])
        code, _ = forked(lambda: work(open_store(self.world.folder / store)), calls=calls)
        assert code in (0, -9), code
        return code == 0

    async def put(self, store, item):
        access = self.rng.choice([PRIVATE, MEMBERS, PUBLIC])
        self.grant(store, item, access)
        if access != PRIVATE and self.rng.random() < 0.5:
            await self.world.nodes[store].content.put(self.sources[item], public=access == PUBLIC)
        elif not self.in_child(store, lambda opened: put(opened, self.sources[item], access)):
            return
        self.pinned[store, item] = max(self.pinned.get((store, item), -1), access)

    async def fetch(self, store, item):
        (other,) = set(STORES) - {store}
        offered = self.allowed(other, item) >= MEMBERS
        try:
            await self.world.nodes[store].content.fetch(str(self.roots[item]))
        except ContentNotFound:
            assert (store, item) not in self.pinned
            assert self.pinned.get((other, item), -1) < MEMBERS
        else:
            assert offered or self.allowed(store, item) >= PRIVATE
            if offered:
                self.grant(store, item, MEMBERS)

    async def remove(self, store, item):
        def remove(opened):
            with suppress(ContentNotFound):
                opened.remove(self.roots[item])

        self.pinned.pop((store, item), None)
        if self.rng.random() < 0.5:
            with suppress(ContentNotFound):
                await self.world.nodes[store].content.remove(str(self.roots[item]))
        elif not self.in_child(store, remove):
            return
        self.granted.pop((store, item), None)

    async def unpin(self, store, item):
        self.pinned.pop((store, item), None)
        with suppress(ContentNotFound):
            await self.world.nodes[store].content.unpin(str(self.roots[item]))

    async def collect(self, store, item):
        if self.rng.random() < 0.5:
            self.world.store(store).collect()
        else:
            self.in_child(store, BlockStore.collect)

    async def visit(self, store, item):
        """A new node without an identity reads the content, or is refused."""
        name = f"visitor-{self.rng.getrandbits(32)}"
        await self.world.start(name)
        try:
            await self.read(name, item)
        except ContentNotFound:
            assert all(self.pinned.get((each, item), -1) < MEMBERS for each in STORES)
        else:
            assert any(self.allowed(each, item) >= MEMBERS for each in STORES)
        await self.world.sim.stop(name)
        shutil.rmtree(self.world.folder / name)

    async def read(self, node, item):
        paths = {f"/{name}": name for name in IN_FOLDER} if item == "folder" else {"": item}
        content = self.world.nodes[node].content
        await content.fetch(str(self.roots[item]))
        for path, name in paths.items():
            async with content.open(f"{self.roots[item]}{path}") as file:
                assert await file.read() == FILES[name]

    async def check(self):
        for store in STORES:
            opened = self.world.store(store)
            assert opened.verify().ok
            for item, root in self.roots.items():
                public = PublicBlocks(opened, "default").get(root) is not None
                assert not public or self.allowed(store, item) == PUBLIC, (store, item)
                assert public or self.pinned.get((store, item)) != PUBLIC, (store, item)
                if (store, item) in self.pinned:
                    assert any(tree.complete and tree.pinned for tree in opened.trees(root=root)), (store, item)
                    await self.read(store, item)


def main(folder, seed, steps):
    async def scenario(sim):
        world, rng = World(sim, folder), Random(seed)
        await world.start(*STORES)
        machine = Machine(world, rng)
        rules = [machine.put, machine.put, machine.fetch, machine.remove, machine.unpin, machine.collect, machine.visit]
        for _ in range(steps):
            rule, store, item = rng.choice(rules), rng.choice(STORES), rng.choice(list(machine.roots))
            print(rule.__name__, store, item, flush=True)  # noqa: T201 - the history of a failure
            await rule(store, item)
            await machine.check()

    Simulation(seed).run(scenario)


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]))
