"""The passwords of hubs and sites without identities, on real servers."""

import json
import stat

import pytest

from agentbus.errors import Unauthorized
from agentbus.messaging._sites._config_syntax import config_text, parse_config
from agentbus.transports.nats._local_passwords import find_passwords, password_file, store_password
from agentbus.transports.nats._transport import NatsTransport
from harness.site_network import PATIENCE_S, SiteNetwork


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path / "home"))


async def connect(url):
    transport = NatsTransport(url, name="test")
    try:
        await transport.connect(timeout_s=PATIENCE_S)
    finally:
        await transport.close()


def address(network, place):
    return f"nats://{network.url(place).rpartition('@')[2]}"


def edit_config(network, place, **changes):
    """Change a server's settings. None removes a setting."""
    path = network.home(place) / "server.conf"
    settings = {**parse_config(path.read_text(), path), **changes}
    path.write_text(config_text({key: value for key, value in settings.items() if value is not None}))


async def restart(network, place):
    network.kill(place)
    await network.start(place)


@pytest.mark.slow
async def test_servers_admit_this_account_by_itself_and_others_only_with_their_own_password(tmp_path, monkeypatch):
    async with SiteNetwork(tmp_path / "shops") as network:
        urls = {place: (network.home(place) / "url").read_text().strip() for place in ("hub", "north")}
        await network.add("north", "--update")
        for place, url in urls.items():
            assert (network.home(place) / "url").read_text().strip() == url
            await connect(address(network, place))
            with pytest.raises(Unauthorized):  # A given login is never replaced.
                await connect(address(network, place).replace("//", "//agentbus:wrong@"))
        secrets = [*(tmp_path / "home/passwords").iterdir(), *(tmp_path / "shops").rglob("url")]
        assert [stat.S_IMODE(path.stat().st_mode) for path in secrets] == [0o600] * 4

        monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path / "other account"))
        for place, url in urls.items():
            with pytest.raises(Unauthorized, match="AGENTBUS_URL"):
                await connect(address(network, place))
            await connect(url)
        with pytest.raises(Unauthorized):
            await connect(f"{urls['north'].rpartition('@')[0]}@{urls['hub'].rpartition('@')[2]}")
        await network.command("site", "rm", network.folder, "north", "--force")  # The folder has the hub's password.


@pytest.mark.slow
async def test_folder_without_passwords_keeps_working_and_an_update_adds_them(tmp_path, monkeypatch, capsys):
    async with SiteNetwork(tmp_path / "shops") as network:
        state = json.loads((network.folder / "sites.json").read_text())
        del state["node_passwords"]
        (network.folder / "sites.json").write_text(json.dumps(state))
        for place in ("hub", "north"):
            edit_config(network, place, authorization=None)
            await restart(network, place)

        await network.add("north", "--update")
        assert "now requires a password" in capsys.readouterr().err
        for place in ("hub", "north"):
            await restart(network, place)
            await connect(address(network, place))
        await network.linked("north")
        monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path / "other account"))
        for place in ("hub", "north"):
            with pytest.raises(Unauthorized):
                await connect(address(network, place))


@pytest.mark.slow
async def test_second_hub_on_the_same_port_takes_no_password_from_the_first(tmp_path):
    async with SiteNetwork(tmp_path / "shops", sites=()) as network:
        url = address(network, "hub")
        port = url.rpartition(":")[2]
        for folder in ("second", "third"):
            await network.command("site", "init", tmp_path / folder, "--hub", "127.0.0.1:7422", "--port", port)
            await connect(url)
        second = parse_config((path := tmp_path / "second/hub/server.conf").read_text(), path)["authorization"]
        assert second["password"] not in network.url("hub")
        edit_config(network, "hub", authorization=second)
        await restart(network, "hub")
        await connect(url)
        edit_config(network, "hub", authorization={**second, "password": "of another account"})
        await restart(network, "hub")
        with pytest.raises(Unauthorized, match="AGENTBUS_URL"):
            await connect(url)


@pytest.mark.slow
async def test_operators_own_login_at_the_hub_is_kept(tmp_path):
    async with SiteNetwork(tmp_path / "shops", sites=()) as network:
        edit_config(network, "hub", authorization={"user": "ada", "password": "her own"})
        await restart(network, "hub")
        url = address(network, "hub").replace("//", "//ada:her%20own@")
        await network.add("north", "--url", url)
        await restart(network, "hub")
        await connect(url)


@pytest.mark.slow
async def test_hub_is_created_although_the_home_folder_is_not_writable(tmp_path, capsys):
    (tmp_path / "home").write_text("a file")
    async with SiteNetwork(tmp_path / "shops", sites=()) as network:
        assert "can't be stored" in capsys.readouterr().err
        await connect(network.url("hub"))


@pytest.mark.parametrize(
    ("name", "port", "own", "peer", "found"),
    [
        ("north@hub", 4222, "127.0.0.1", "127.0.0.2", "secret"),
        ("north@hub", 4222, "::1", "::1", "secret"),
        ("north@hub", 4222, "192.0.2.1", "192.0.2.1", "secret"),
        ("north@hub", 4222, "192.0.2.1", "192.0.2.2", ""),
        ("north@hub", 4223, "127.0.0.1", "127.0.0.1", ""),
        ("south@hub", 4222, "127.0.0.1", "127.0.0.1", ""),
        ("folder/../4222-north@hub", 4222, "127.0.0.1", "127.0.0.1", ""),
        ("n" * 5000, 4222, "127.0.0.1", "127.0.0.1", ""),
    ],
    ids=lambda value: str(value)[:30],
)
def test_stored_password_is_only_for_its_server_on_this_machine(name, port, own, peer, found):
    store_password("north@hub", 4222, "secret")
    password_file("folder", 4222).mkdir()
    assert find_passwords(name, port, own_address=own, peer_address=peer) == found.split()
