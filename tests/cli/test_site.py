"""The files that `agentbus site` writes, and its answers to bad input. tests/interop/check_sites.py runs servers."""

import json
from contextlib import suppress

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from agentbus._support._subjects import matches
from agentbus.cli._main import parse
from agentbus.cli.commands._doctor._server_checks import ping_findings
from agentbus.cli.commands._site import _changes
from agentbus.cli.commands._site._plain_folder import PlainSiteFolder
from agentbus.errors import AgentBusError, NotConnected
from agentbus.messaging._sites._config_syntax import parse_config
from agentbus.messaging._sites._site_server_config import with_ping_max
from agentbus.security import Credentials
from agentbus.security.realm import Layout, RealmFolder, create
from agentbus.security.realm._jwt import decode, revocations
from agentbus.security.realm._server_config import as_hub
from agentbus.security.realm._site_folders import make_hub, remove_site, write_site
from harness.nats_server import free_port

NOW_S = 1_800_000_000
NORTH = {
    "alone_s": 3 * 86400,
    "hosts": ["north.example"],
    "listen": "127.0.0.1",
    "port": 4223,
    "hub": "",
    "buckets": [],
}


def run(*words):
    execute, arguments = parse([str(word) for word in words])
    return execute(arguments)


def settings(path):
    lines = (line.partition(": ") for line in path.read_text().splitlines())
    return {key: json.loads(value) for key, _, value in lines if key.isidentifier()}


@pytest.fixture(autouse=True)
def home(tmp_path_factory, monkeypatch):
    monkeypatch.setenv("AGENTBUS_HOME", str(tmp_path_factory.mktemp("home")))


@pytest.fixture
def hub(tmp_path):
    run("site", "init", tmp_path, "--hub", "hub.example:7422", "--realm", "shop")
    PlainSiteFolder(tmp_path).write_site("north", NORTH)
    return tmp_path


@pytest.fixture
def realm(tmp_path):
    realm = create(tmp_path, Layout(realm="shop"), now_s=NOW_S)
    make_hub(realm, "hub.example:7422", NOW_S)
    write_site(realm, "north", NOW_S, **NORTH)
    return realm


def test_the_uplink_denies_stored_subjects_and_acknowledgements_but_not_shards(hub):
    north = settings(hub / "sites" / "north" / "server.conf")
    (remote,) = north["leafnodes"]["remotes"]
    assert (north["jetstream"]["domain"], settings(hub / "hub" / "server.conf")["jetstream"]["domain"]) == (
        "north",
        "hub",
    )
    assert remote["url"].endswith("@hub.example:7422")
    assert remote["deny_imports"] == remote["deny_exports"]
    assert {"shop.log.>", "shop.dead.>", "shop.seen.>", "shop.content.>", "$JS.ACK.>"} <= {*remote["deny_exports"]}
    assert "shop.shard.>" not in remote["deny_exports"]


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        (("add", "north"), "exists already"),
        (("add", "North"), "exists already"),
        (("add", "hub"), "reserved for the hub"),
        (("add", "API"), "reserved for JetStream"),
        (("add", "north.east"), "letters, digits"),
        (("add", "south", "--update"), "no site 'south'"),
        (("add", "south", "--hub", "nowhere"), "HOST:PORT"),
        (("add", "south", "--bucket", "till"), "with identities"),
        (("add", "south", "--ping-max", "0"), "from 3 to 1800"),
        (("rm", "south"), "these sites: north"),
        (("init", "--hub", "hub.example:7422"), "holds a hub already"),
    ],
)
def test_bad_input_names_its_cause_and_changes_nothing(hub, words, cause):
    before = {path: path.read_bytes() for path in hub.rglob("*") if path.is_file()}
    with pytest.raises(AgentBusError, match=cause):
        run("site", words[0], hub, *words[1:])
    assert {path: path.read_bytes() for path in hub.rglob("*") if path.is_file()} == before


@pytest.mark.parametrize("identities", [False, True])
@pytest.mark.slow
def test_ping_max_reaches_both_ends_of_one_uplink_and_survives_updates(tmp_path, monkeypatch, identities):
    monkeypatch.setattr(_changes, "CONNECT_S", 0.01)
    if identities:
        create(tmp_path, Layout(realm="shop"), now_s=NOW_S, port=free_port())
    run("site", "init", tmp_path, "--hub", "hub.example:7422", *(() if identities else ("--port", free_port())))
    hub = _changes._open(tmp_path, None)
    for name in ("north", "south"):
        hub.write_site(name, NORTH)
        (tmp_path / "sites" / name / "jetstream").mkdir()
    configs = [each / "server.conf" for each in (*hub.servers, tmp_path / "sites/north", tmp_path / "sites/south")]

    def update(*words):
        with suppress(NotConnected):  # The hub is not running.
            run("site", "add", tmp_path, *words, "--update")
        return [settings(config)["ping_max"] for config in configs]

    assert update("north", "--ping-max", 30) == [30, 30, 3]
    assert update("north") == [30, 30, 3]
    assert [settings(config).get("write_deadline", "10s") for config in configs] == ["62s", "62s", "10s"]
    assert update("south", "--ping-max", 10) == [30, 30, 10]
    assert update("north", "--ping-max", 3) == [10, 3, 10]
    assert [settings(config)["write_deadline"] for config in configs] == ["22s", "10s", "22s"]
    if identities:
        assert as_hub(parse_config(configs[0].read_text()), "second.example", 7422)["ping_max"] == 10


@pytest.mark.parametrize("line", ['write_deadline: "90s"', "write_deadline = 2m"])
def test_ping_max_keeps_a_longer_write_deadline(line):
    assert with_ping_max(parse_config(line), 30) == {**parse_config(line), "ping_max": 30}


def test_doctor_accepts_a_large_ping_max_only_in_a_realm_with_sites(tmp_path):
    pings = {"ping_interval": 2e9, "ping_max": 30}
    (finding,) = ping_findings({"a": pings}, tmp_path)
    assert "realm push" in finding.remedy
    assert not list(ping_findings({"a": {**pings, "jetstream": {"config": {"domain": "hub"}}}}, tmp_path))


def test_a_site_has_its_own_certificate_which_cannot_join_the_cluster(realm):
    tls = realm.folder / "sites" / "north" / "tls"
    extensions = x509.load_pem_x509_certificate((tls / "server.pem").read_bytes()).extensions
    assert "north.example" in [
        name.value for name in extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    ]
    assert list(extensions.get_extension_for_class(x509.ExtendedKeyUsage).value) == [ExtendedKeyUsageOID.SERVER_AUTH]
    assert (tls / "server.key").read_text() != (realm.folder / "servers" / "tls" / "server.key").read_text()


@pytest.mark.parametrize(
    ("call", "allowed"),
    [
        ("$JS.hub.API.STREAM.MSG.GET.KV_shop_seats", True),
        ("$JS.hub.API.CONSUMER.CREATE.agentbus_shop_out.copy", True),
        ("$JS.hub.API.STREAM.MSG.GET.agentbus_shop_log", False),
        ("$JS.hub.API.CONSUMER.CREATE.agentbus_shop_log.copy", False),
        ("$JS.hub.API.STREAM.PURGE.agentbus_shop_out", False),
        ("$JS.hub.API.STREAM.DELETE.KV_shop_seats", False),
        ("$JS.south.API.CONSUMER.CREATE.agentbus_shop_out.copy", False),
        ("$JS.COPY.south.hub.S.1", False),
        ("$SYS.REQ.CLAIMS.UPDATE", False),
    ],
)
def test_a_site_may_send_only_what_its_work_needs(realm, call, allowed):
    users = [decode(path.read_text().splitlines()[1])["nats"] for path in realm.folder.glob("sites/north/*.creds")]
    assert [user["allowed_connection_types"] for user in users] == [["LEAFNODE"]] * 3

    def among(patterns):
        return any(matches(pattern, call) for pattern in patterns)

    assert any(among(user["pub"]["allow"]) and not among(user["pub"].get("deny", ())) for user in users) == allowed


def test_removing_a_site_revokes_its_key_in_all_accounts(realm):
    key = realm.state.sites["north"].key
    remove_site(realm, "north", NOW_S)
    accounts = settings(realm.folder / "servers" / "accounts.conf")["resolver_preload"].values()
    assert [key in revocations(decode(jwt)) for jwt in accounts] == [True] * 3
    assert RealmFolder(realm.folder).public.sites == {}


def test_an_identity_that_is_enrolled_for_a_site_has_its_reserve(tmp_path):
    realm = create(tmp_path, Layout(realm="shop"), now_s=NOW_S, port=free_port())
    make_hub(realm, "hub.example:7422", NOW_S)
    write_site(realm, "north", NOW_S, **NORTH)
    path = realm.folder / "till.id"
    run("identity", "enroll", path, "--realm-dir", realm.folder, "--node", "till", "--site", "north")
    enrolled = Credentials.load(path).enrolled
    assert enrolled.expires_s - enrolled.issued_s == 3 * 86400 + 3600


@pytest.mark.parametrize("servers", [1, 3, 9])
def test_the_limits_of_the_streams_account_suit_the_sites_of_any_hub(tmp_path, servers):
    realm = create(tmp_path, Layout(realm="shop"), now_s=NOW_S, servers=servers)
    make_hub(realm, "hub.example:7422", NOW_S)
    write_site(realm, "north", NOW_S, **NORTH)
    limits = decode(realm.streams_jwt(NOW_S))["nats"]["limits"]
    north = settings(tmp_path / "sites" / "north" / "server.conf")
    assert north["jetstream"]["max_file_store"] >= limits["disk_storage"]
    assert limits["conn"] == (0 if servers == 1 else -1)  # A cluster counts leaf connections as clients.


def test_a_site_dials_every_server_of_a_hub_that_has_become_a_cluster(realm):
    realm.grow(3, [], NOW_S)
    write_site(realm, "north", NOW_S, **NORTH)
    ports = [settings(realm.server(number) / "server.conf")["leafnodes"]["port"] for number in (1, 2, 3)]
    assert ports == [7422, 7423, 7424]
    for remote in settings(realm.folder / "sites" / "north" / "server.conf")["leafnodes"]["remotes"]:
        assert remote["urls"] == [f"tls://hub.example:{port}" for port in ports]
    certificate = x509.load_pem_x509_certificate((realm.folder / "servers" / "tls" / "server.pem").read_bytes())
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert "hub.example" in names.get_values_for_type(x509.DNSName)


def test_init_finds_the_realm_in_the_data_folder_of_a_secure_server(tmp_path):
    realm = create(tmp_path / "realm", Layout(realm="shop"), now_s=NOW_S)
    run("site", "init", tmp_path, "--hub", "127.0.0.1:7422")
    assert "tls" in settings(realm.server() / "server.conf")["leafnodes"]
    assert not (tmp_path / "hub").exists()
    with pytest.raises(AgentBusError, match="these sites: none"):
        run("site", "rm", tmp_path, "south")


def test_an_existing_plain_hub_takes_precedence_over_a_nested_realm(hub):
    create(hub / "realm", Layout(realm="shop"), now_s=NOW_S)
    with pytest.raises(AgentBusError, match="these sites: north"):
        run("site", "rm", hub, "south")
