"""Nodes in pods, which have long host names, and volumes that their group may change."""

import os

import pytest

from agentbus import Node
from agentbus._support._file_operations import permissions
from agentbus.errors import ConfigurationError
from agentbus.security._credentials import read_secret, write_secret
from agentbus.security._environment_identity import default_node_name
from agentbus.transports.embedded._file_lock import make_private
from harness.machine_fleet import Fleet

DEPLOYMENT = "production-order-fulfilment-worker"


def apply_fs_group(volume):
    for path in (volume, *volume.rglob("*")):
        path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))


@pytest.mark.slow
async def test_enrolled_node_keeps_its_shortened_name_on_a_volume_with_fs_group(fleet, home, monkeypatch):
    monkeypatch.setenv("AGENTBUS_JOIN", fleet.token().encode())
    monkeypatch.setattr("socket.gethostname", lambda: f"{DEPLOYMENT}-7d9c5b6f84-x2k9p")
    async with Node(name=f"{DEPLOYMENT}-7-client") as first:
        pass
    apply_fs_group(home)
    async with Node() as second:
        assert second.name == first.name
    assert [permissions(file) for file in home.rglob("*.id")] == [0o600]


def test_long_host_names_give_distinct_node_names(tmp_path, monkeypatch):
    realm = Fleet(tmp_path).realm.public

    def name_on(host, agent="an-agent-with-a-very-long-name"):
        monkeypatch.setattr("socket.gethostname", lambda: host)
        return default_node_name(agent, realm)

    ends = ("7d9c5b6f84-x2k9p", "7d9c5b6f84-m4w7c", "7aaaaaaaaa-x2k9p", "1", "10", "11")
    assert len({name_on(f"{DEPLOYMENT}-{end}") for end in ends}) == len(ends)
    assert name_on(f"{DEPLOYMENT}-{ends[0]}", "shop").endswith("-x2k9p-shop")
    assert name_on(f"{DEPLOYMENT}-1.example.org", "shop") == f"{DEPLOYMENT}-1-shop"


def test_server_folder_becomes_private_again(home):
    folder = make_private(home / "server")
    apply_fs_group(home)
    assert permissions(make_private(folder)) == 0o700


@pytest.mark.parametrize("case", ["outside", "link to the outside", "readable by all", "another owner"])
def test_other_group_access_is_refused_and_left_unchanged(case, home, tmp_path, monkeypatch):
    home.mkdir()
    file = (tmp_path if "outside" in case else home) / "secret"
    mode = 0o664 if case == "readable by all" else 0o660
    write_secret(file, "secret")
    file.chmod(mode)
    (home / "link").symlink_to(file)
    if case == "another owner":
        monkeypatch.setattr(os, "geteuid", lambda: file.stat().st_uid + 1)
    with pytest.raises(ConfigurationError, match="can be changed by others"):
        read_secret(home / "link" if "link" in case else file, "")
    assert permissions(file) == mode
