"""Every server that agentbus configures syncs each write, and ``doctor`` reports a server that does not."""

import asyncio
import json
import time
from urllib.request import urlopen

import pytest

from agentbus._support._disk_sync import with_sync
from agentbus.cli import main
from agentbus.cli.commands._realm._folder_migration import MigratingFolder, prepare
from agentbus.cli.commands._site._plain_folder import PlainSiteFolder
from agentbus.errors import ConfigurationError
from agentbus.messaging._sites._config_syntax import config_text, parse_config
from agentbus.security.realm._machine_files import MachineFile
from agentbus.security.realm._operator_folder import RealmFolder
from agentbus.security.realm._server_config import for_start
from agentbus.security.realm._server_process import serve_realm
from agentbus.security.realm._site_folders import make_hub, write_site
from agentbus.transports.embedded._server_guardian import free_port
from agentbus.transports.server import ServerOptions, acquire_url
from tests.cli.test_doctor import doctor

VARIABLE = "AGENTBUS_SYNC_INTERVAL"
SITE = {"alone_s": 86400, "listen": "127.0.0.1", "port": 4223, "hub": ""}


def intervals(folder):
    return [parse_config(path.read_text())["jetstream"].get("sync_interval") for path in folder.rglob("server.conf")]


def remove_setting(folder):
    """Make the configurations look like those of version 0.5.0."""
    for path in folder.rglob("server.conf"):
        settings = parse_config(path.read_text())
        del settings["jetstream"]["sync_interval"]
        path.write_text(config_text(settings))


async def new_realm(folder):
    words = ["realm", "init", str(folder), "--port", str(free_port("127.0.0.1", 0))]
    assert await asyncio.to_thread(main, words) == 0
    return RealmFolder(folder)


async def unsynced(*words):
    return [each["problem"] for each in await doctor(*words) if "before they are on disk" in each["problem"]]


async def test_embedded_server_syncs_even_in_an_old_folder(default_sync, tmp_path):
    (tmp_path / "server.conf").write_text('jetstream: {"store_dir": "jetstream"}\n')
    port = free_port("127.0.0.1", 0)
    async with await acquire_url(f"embedded://{tmp_path}", options=ServerOptions(monitor_port=port)):
        with await asyncio.to_thread(urlopen, f"http://127.0.0.1:{port}/varz") as page:
            assert json.load(page)["jetstream"]["config"]["sync_always"] is True


def test_plain_hub_and_site_sync_and_an_update_adds_the_setting(default_sync, tmp_path, monkeypatch):
    monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path / "home"))
    hub = PlainSiteFolder.create(tmp_path, "shop", "127.0.0.1:7422", listen="127.0.0.1", port=4222)
    assert intervals(tmp_path) == ["always"]
    hub.write_site("north", SITE)
    remove_setting(tmp_path)
    hub.write_site("north", SITE)
    assert intervals(tmp_path) == ["always"] * 2


async def test_realm_with_one_server_and_its_site_sync_also_after_a_migration(default_sync, tmp_path, monkeypatch):
    realm, now_s = await new_realm(tmp_path / "realm"), int(time.time())
    make_hub(realm, "127.0.0.1:7422", now_s)
    write_site(realm, "north", now_s, **SITE, hosts=(), buckets=())
    assert intervals(realm.folder) == ["always"] * 2
    remove_setting(realm.folder)
    realm.write(realm.state, now_s)
    old_machine = MachineFile.load(realm.folder / "127.0.0.1.server").settings
    assert "sync_interval" not in old_machine["jetstream"]
    assert for_start(old_machine, None)["jetstream"]["sync_interval"] == "always"
    monkeypatch.setattr(MigratingFolder, "is_current", False)
    await prepare(MigratingFolder(realm.folder), now_s)
    assert intervals(realm.folder) == ["always"] * 2


@pytest.mark.parametrize("name", ["sync_interval", "sync"])
def test_chosen_interval_is_kept(default_sync, name):
    assert with_sync({"jetstream": {name: "10s"}}) == {"jetstream": {name: "10s"}}


async def test_invalid_variable_is_named_and_leaves_the_folder_usable(tmp_path, monkeypatch):
    monkeypatch.setenv(VARIABLE, "never")
    with pytest.raises(ConfigurationError, match=f"{VARIABLE} is 'never'; write 'always' or a duration"):
        await acquire_url(f"embedded://{tmp_path}")
    monkeypatch.setenv(VARIABLE, "10s")
    (await acquire_url(f"embedded://{tmp_path}")).release()
    assert intervals(tmp_path) == ["10s"]


@pytest.mark.extended
async def test_doctor_reports_servers_that_do_not_sync_unless_the_variable_allows_it(tmp_path, monkeypatch):
    realm, url = await new_realm(tmp_path / "realm"), f"embedded://{tmp_path}/embedded"
    async with await acquire_url(url), serve_realm(realm, now_s=int(time.time())):
        assert await unsynced("--url", url) == []
        monkeypatch.delenv(VARIABLE)
        synced = await new_realm(tmp_path / "synced")
        async with serve_realm(synced, now_s=int(time.time())):
            found = await asyncio.gather(unsynced("--url", url), unsynced(realm.folder), unsynced(synced.folder))
    names = [[problem.partition(" acknowledges")[0] for problem in problems] for problems in found]
    assert names == [["The embedded server"], ["Server default-1"], []]
