"""Files and folders have the addresses that other programs of IPFS give them. It needs Node.js and npm, 2 GB in the
folder for temporary files, and some minutes:

    .venv/bin/python -m pytest tests/clients/check_addresses.py

The vectors of tests/content/test_addresses.py are from here.

The importer does not count folders that have entries when it decides whether their parent is too large for one node. So
it gives another address to a folder with thousands of them, whose node is then larger than the profile allows."""

from __future__ import annotations

import json
import random
import subprocess
from pathlib import Path

import pytest

from agentbus.content._file_hashing import add_path
from agentbus.content._symlinks import Selection

FOLDER = Path(__file__).parents[2] / "build" / "clients" / "addresses"
"""Ignored by git: node packages, and the program."""
PACKAGES = ["ipfs-unixfs-importer@17.1.1", "blockstore-core@7.0.1"]
PROGRAM = """
import { createReadStream, promises as fs } from "node:fs";
import { BlackHoleBlockstore } from "blockstore-core/black-hole";
import { importer } from "ipfs-unixfs-importer";

async function* candidates(path, name, hidden) {
  const found = await fs.lstat(path);
  if (found.isSymbolicLink()) yield { path: name, link: await fs.readlink(path) };
  else if (found.isFile()) yield { path: name, content: (async function* () { yield* createReadStream(path); })() };
  else {
    yield { path: name };
    for (const entry of await fs.readdir(path)) {
      if (hidden || !entry.startsWith(".")) yield* candidates(`${path}/${entry}`, `${name}/${entry}`, hidden);
    }
  }
}

const [, , root, hidden] = process.argv;
const store = new BlackHoleBlockstore();
const found = {};
for (const entry of await fs.readdir(root)) {
  let last;
  const source = candidates(`${root}/${entry}`, entry, hidden === "hidden");
  for await (last of importer(source, store, { profile: "unixfs-v1-2025" }));
  found[entry] = [String(last.cid), Number(last.size)];
}
console.log(JSON.stringify(found));
"""
SCRIPTS = [
    "photo",
    "Übung",
    "U\u0308bung",
    "файл",
    "文件",
    "ملف",
    "फ़ाइल",
    "👩‍🚀",
    "a b",
    "back\\slash",
    "x" * 200,
    "new\nline",
    "100%",
    "CON",
]
MIB = 1 << 20


@pytest.fixture(scope="session", autouse=True)
def packages() -> None:
    """Installs the node packages, unless they are there."""
    FOLDER.mkdir(parents=True, exist_ok=True)
    (FOLDER / "addresses.mjs").write_text(PROGRAM)
    if not (FOLDER / "node_modules" / "blockstore-core").exists():
        (FOLDER / "package.json").write_text('{"private": true, "type": "module"}')
        install = ["npm", "install", "--no-audit", "--no-fund", "--loglevel=error", *PACKAGES]
        subprocess.run(install, cwd=FOLDER, check=True, timeout=170)


def compare(root: Path, *, hidden: bool = False) -> None:
    """The addresses of all that is right below `root`, and the sizes that links to them would have."""
    words = ["node", "addresses.mjs", str(root), "hidden" if hidden else ""]
    theirs = json.loads(subprocess.run(words, cwd=FOLDER, check=True, capture_output=True, timeout=900).stdout)
    links = {path.name: add_path(path, selection=Selection(hidden=hidden, links="keep")) for path in root.iterdir()}
    assert {name: [str(link.cid), link.size] for name, link in links.items()} == theirs


@pytest.mark.timeout(900)
def test_files(tmp_path: Path) -> None:
    rng = random.Random(1)
    for number in range(1000):
        border = rng.randrange(4) * MIB + rng.choice([-1, 0, 1])
        size = rng.choice([rng.randrange(100), rng.randrange(100_000), rng.randrange(3 * MIB), max(border, 0)])
        (tmp_path / str(number)).write_bytes(rng.randbytes(size))
    compare(tmp_path)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("size", [1024 * MIB, 1025 * MIB + 1])
def test_a_file_of_many_pieces(tmp_path: Path, size: int) -> None:
    with (tmp_path / "large").open("wb") as file:
        for piece in range(0, size, MIB):
            file.seek(piece)
            file.write(b"%d" % piece)
        file.truncate(size)
    compare(tmp_path)


def fill(folder: Path, rng: random.Random, depth: int) -> None:
    folder.mkdir(exist_ok=True)
    for number in range(rng.choice([0, 1, 3, 9])):
        path = folder / f"{rng.choice(['', '', '.'])}{rng.choice(SCRIPTS)}{number}"
        kind = rng.randrange(4)
        if kind == 0 and depth < 6:
            fill(path, rng, depth + 1)
        elif kind == 1:
            path.symlink_to(rng.choice(["nowhere", "../Übung", "/etc", "."]))
        else:
            path.write_bytes(rng.randbytes(rng.randrange(300)))


@pytest.mark.parametrize("hidden", [False, True])
def test_folders(tmp_path: Path, hidden: bool) -> None:
    rng = random.Random(2)
    for number in range(100):
        fill(tmp_path / str(number), rng, 0)
    compare(tmp_path, hidden=hidden)


@pytest.mark.timeout(900)
def test_large_folders(tmp_path: Path) -> None:
    """5,242 entries of 50 bytes each fit into one node if a name is longer by 40 bytes. By 41 they do not."""
    for name, entries, longer in (("flat", 5242, 40), ("sharded", 5242, 41), ("more", 12_000, 0)):
        folder = tmp_path / name
        folder.mkdir()
        for number in range(entries):
            (folder / f"{number:06}{'x' * longer if number == 0 else ''}").touch()
        (folder / "000001").write_text("not empty")
    compare(tmp_path)
