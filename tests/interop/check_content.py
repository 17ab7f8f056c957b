"""Content beside the real programs: a model from the Hugging Face cache, and archives exchanged with kubo."""

from __future__ import annotations

import filecmp
import os
import random
import subprocess
from pathlib import Path

import pytest

from agentbus import Node
from harness.nats_server import NatsServer
from tests.cli.conftest import realm, server
from tests.cli.test_content import Shell
from tests.content.trees import Symlink, make

__all__ = ["realm", "server"]

MODEL = "sentence-transformers/all-MiniLM-L6-v2"


@pytest.fixture(scope="module")
def snapshot() -> Path:
    os.environ["HF_HUB_DISABLE_TELEMETRY"] = "1"
    from huggingface_hub import snapshot_download

    return Path(snapshot_download(MODEL, allow_patterns=["*.json", "*.txt", "model.safetensors"]))


@pytest.fixture
def ipfs(tmp_path: Path):
    """Runs kubo on a new repository, without a daemon and without the network."""
    env = {**os.environ, "IPFS_PATH": str(tmp_path / "kubo"), "IPFS_TELEMETRY": "off", "DO_NOT_TRACK": "1"}

    def run(*words: object) -> bytes:
        command = ["ipfs", "--offline", *map(str, words)]
        ended = subprocess.run(command, env=env, capture_output=True, timeout=120, check=False)
        assert ended.returncode == 0, ended.stderr.decode()
        return ended.stdout

    run("init", "--profile", "test", "--empty-repo")
    return run


def files(folder: Path) -> list[str]:
    return sorted(str(path.relative_to(folder)) for path in folder.rglob("*") if path.is_file())


def assert_same_files(original: Path, copy: Path) -> None:
    names = files(copy)
    assert names == [name for name in files(original) if not name.startswith(".")]
    assert filecmp.cmpfiles(original, copy, names, shallow=False) == (names, [], [])


async def test_a_model_moves_from_the_cache_to_another_store(
    snapshot: Path, server: NatsServer, realm: str, tmp_path: Path
) -> None:
    assert (snapshot / "model.safetensors").is_symlink()
    anna, bert, where = Shell(tmp_path / "anna"), Shell(tmp_path / "bert"), ("--url", server.url, "--realm", realm)
    cid = await anna.told("add", str(snapshot), *where)
    async with Node(server.url, realm=realm, content=anna.folder / ".home/content") as holder:
        assert await holder.content.put(snapshot, only_hash=True) == cid
        await bert.told("get", cid, "-o", "model", *where)
    assert_same_files(snapshot, bert.folder / "model")
    assert not any(path.is_symlink() for path in (bert.folder / "model").rglob("*"))


async def test_kubo_reads_an_exported_model_and_computes_its_address(snapshot: Path, ipfs, tmp_path: Path) -> None:
    shell = Shell(tmp_path / "anna")
    cid = await shell.told("add", str(snapshot))
    await shell.told("export", cid, "-o", "model.car")
    assert cid in ipfs("dag", "import", shell.folder / "model.car").decode()
    ipfs("get", cid, "-o", tmp_path / "model")
    assert_same_files(snapshot, tmp_path / "model")
    ipfs("config", "profile", "apply", "unixfs-v1-2025")
    assert ipfs("add", "-rQ", "--only-hash", tmp_path / "model").decode().strip() == cid


@pytest.mark.parametrize("version", [0, 1])
async def test_an_archive_of_kubo_is_read_and_exported_unchanged(ipfs, tmp_path: Path, version: int) -> None:
    many = {f"{number:0200}": str(number) for number in range(1200)}  # kubo shards this folder
    folder = make(tmp_path / "data", {"many": many, "empty": "", "sub": {"link": Symlink("../large")}})
    (folder / "large").write_bytes(random.Random(1).randbytes(3_000_000))
    cid = ipfs("add", "-rQ", f"--cid-version={version}", folder).decode().strip()
    assert cid.startswith("bafy" if version else "Qm")
    shell = Shell(tmp_path / "anna")
    (shell.folder / "in.car").write_bytes(ipfs("dag", "export", cid))
    await shell.told("import", "in.car")
    await shell.told("get", cid, "-o", "copy")
    assert_same_files(folder, shell.folder / "copy")
    await shell.told("export", cid, "-o", "out.car")
    assert filecmp.cmp(shell.folder / "in.car", shell.folder / "out.car", shallow=False)
