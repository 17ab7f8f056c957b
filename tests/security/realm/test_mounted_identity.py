"""An identity file may be a read-only secret that a container platform mounts and replaces."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from agentbus import Node
from agentbus.errors import ConfigurationError
from agentbus.security import Credentials, Identity, KeyPair, _credentials
from agentbus.security._worker_identity import WorkerIdentity, has_expired, renewing
from agentbus.security.realm import Wanted
from harness.realm_servers import World
from harness.waiting import until


class Mount:
    """A secret as Kubernetes mounts it, behind a symbolic link. Nothing can be written below `read_only`."""

    def __init__(self, folder: Path) -> None:
        self.folder = self.read_only = folder
        self.path = folder / "till.id"
        folder.mkdir()
        self.path.symlink_to("..data/till.id")

    def provide(self, credentials: Credentials) -> None:
        version = self.folder / f"..{time.monotonic_ns()}"
        version.mkdir()
        self.read_only = version / "nothing"
        credentials.save(version / "till.id")
        (version / "till.id").chmod(0o440)
        (self.folder / "..new").symlink_to(version.name)
        (self.folder / "..new").replace(self.folder / "..data")
        self.read_only = self.folder


@pytest.fixture
def mount(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Mount:
    mounted, replace_file = Mount(tmp_path / "secret"), _credentials.replace_file

    def unless_read_only(path: Path, content: bytes) -> None:  # File modes do not stop root.
        if path.is_relative_to(mounted.read_only):
            raise OSError(30, "Read-only file system")
        replace_file(path, content)

    monkeypatch.setattr(_credentials, "replace_file", unless_read_only)
    monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path / "home"))
    return mounted


def issued(world: World, pair: KeyPair, ago_s: int) -> Credentials:
    return world.realm.enroll(pair, Wanted(key=pair.key, node="till", role="agent"), int(time.time()) - ago_s, 3600)


def test_a_secret_may_be_readable_by_its_group_only(tmp_path: Path) -> None:
    pair, path = KeyPair.create(), tmp_path / "key"
    pair.save(path)
    for mode in (0o400, 0o440, 0o640):
        path.chmod(mode)
        assert KeyPair.load(path) == pair
    for mode, access in ((0o444, "read"), (0o660, "changed"), (0o602, "changed")):
        path.chmod(mode)
        with pytest.raises(ConfigurationError, match=f"can be {access} by others"):
            KeyPair.load(path)


async def test_a_renewed_copy_is_used_until_the_secret_is_replaced(world: World, mount: Mount) -> None:
    pair, other = KeyPair.create(), KeyPair.create()
    mount.provide(issued(world, pair, 300))
    identity, newest = Identity.load(mount.path), issued(world, pair, 10)
    with capture_logs() as logs:
        await identity.take(issued(world, pair, 200))
        await identity.take(newest)
    assert [entry["log_level"] for entry in logs] == ["warning"]
    assert Identity.load(mount.path).credentials.jwt == newest.jwt
    assert identity.found() is None

    mount.provide(issued(world, other, 100))  # It is older than the copy, but has another key.
    assert Identity.load(mount.path).credentials.pair == other
    assert (found := identity.found()) is not None
    assert found.pair == other
    mount.provide(latest := issued(world, pair, 0))
    assert Identity.load(mount.path).credentials.jwt == latest.jwt


async def test_a_renewed_identity_stays_in_memory_if_nothing_can_be_written(world: World, mount: Mount) -> None:
    pair = KeyPair.create()
    mount.provide(issued(world, pair, 300))
    identity, newest = Identity.load(mount.path), issued(world, pair, 0)
    mount.read_only = Path("/")
    with capture_logs() as logs:
        await identity.take(newest)
    assert [entry["stored_in"] for entry in logs] == ["memory"]
    assert (identity.credentials, identity.found()) == (newest, None)


async def test_workers_follow_the_copy_that_their_parent_renews(world: World, mount: Mount) -> None:
    mount.provide(issued(world, KeyPair.create(), 3000))
    worker = WorkerIdentity.follow(mount.path)
    first = worker.credentials
    async with world.enroller(), Node(identity=worker, name="till--worker1"), renewing(mount.path, None):
        await until(lambda: worker.credentials.enrolled.issued_s > first.enrolled.issued_s)
    assert Credentials.load(mount.path).jwt == first.jwt


async def test_the_parent_renews_an_expired_secret_before_the_workers_start(world: World, mount: Mount) -> None:
    mount.provide(issued(world, KeyPair.create(), 7200))
    assert has_expired(mount.path)
    async with world.enroller(), renewing(mount.path, None):
        assert not has_expired(mount.path)
        assert not WorkerIdentity.follow(mount.path).expired
