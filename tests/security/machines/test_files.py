"""Machine files, join tokens and the operator's records, without a server."""

import json
import textwrap
from dataclasses import replace

import pytest

from agentbus import StreamLimits
from agentbus.cli import main
from agentbus.cli.commands._doctor._server_checks import clock_findings
from agentbus.errors import ConfigurationError, Refused
from agentbus.messaging._sites._config_syntax import parse_config
from agentbus.security.enroller import Enroller
from agentbus.security.realm import RealmFolder
from agentbus.security.realm._certificates import end_of, hosts_of, key_pin
from agentbus.security.realm._join_token import JoinToken, check_token_proof, granting_key
from agentbus.security.realm._jwt import decode
from agentbus.security.realm._machine_files import MachineFile
from agentbus.security.realm._machine_server import default_data_folder, locked_data_folder, newer_file, unpack
from agentbus.security.realm._operator_folder import join_key
from agentbus.security.realm._operator_records import local_replica
from agentbus.security.realm._record_files import read_records
from agentbus.security.realm._register_records import BY_HAND, NODE, REALM_KEY, NodeRecord, opened, signed
from agentbus.security.realm._site_folders import make_hub, write_site
from harness.machine_fleet import DAY_S, Fleet, now
from tests.file_access import is_private


@pytest.fixture
def three(default_sync, tmp_path, capsys):
    """The folder of a realm for the hosts a, b and c, and what `realm init` has printed."""
    hosts = ("--host=a", "--host=b", "--host=c")
    assert main(["realm", "init", str(tmp_path / "prod"), *hosts, "--agent=shop", "--json"]) == 0
    return RealmFolder(tmp_path / "prod"), json.loads(capsys.readouterr().out)


def machine(realm, host):
    return MachineFile.load(realm.folder / f"{host}.server")


def pins_of(realm, host):
    return machine(realm, host).settings["cluster"]["tls"]["pinned_certs"]


def test_several_hosts_imply_a_public_cluster_that_syncs_and_pings(three):
    realm, printed = three
    assert printed["urls"] == ["tls://a:4222", "tls://b:4222", "tls://c:4222"]
    assert printed["machines"] == [str(realm.folder / f"{host}.server") for host in "abc"]
    assert JoinToken.decode(printed["join_token"]).joiner.realm == realm.public
    settings = machine(realm, "b").settings
    assert (settings["host"], settings["cluster"]["host"]) == ("0.0.0.0", "0.0.0.0")
    assert (settings["client_advertise"], settings["cluster"]["advertise"]) == ("b:4222", "b:6222")
    assert (settings["jetstream"]["sync_interval"], settings["ping_interval"]) == ("always", "5s")
    assert '"interval": "2s"' in machine(realm, "b").files["accounts.conf"]


def test_machine_file_holds_its_own_key_and_no_key_for_operators(three):
    realm, _ = three
    path = realm.folder / "a.server"
    assert is_private(path)
    kept_back = [*(realm.folder / "offline").glob("*.nk"), realm.folder / "offline/ca.key"]
    kept_back += [realm.enroller / "roles/operator.nk", realm.enroller / "roles/approver.nk"]
    kept_back += [realm.folder / "servers/tls/server.key", realm.server(2) / "machine.key"]
    assert not [secret for secret in kept_back if secret.read_text() in machine(realm, "a").files.values()]
    certificate = machine(realm, "a").files["machine.pem"]
    assert hosts_of(certificate) == ["a"]
    assert end_of(certificate).timestamp() > now() + 3600 * DAY_S


def test_new_host_name_replaces_only_that_machines_key(three):
    realm, _ = three
    before = {host: key_pin(machine(realm, host).files["machine.pem"]) for host in "abc"}
    realm.renew(now(), ["a", "b2", "c"])
    assert sorted(path.name for path in realm.folder.glob("*.server")) == ["a.server", "b2.server", "c.server"]
    assert {before["a"], before["c"], key_pin(machine(realm, "b2").files["machine.pem"])} < {*pins_of(realm, "a")}
    assert before["b"] not in pins_of(realm, "a")


@pytest.mark.parametrize("damage", [lambda text: text[:-200], lambda text: text.replace("4222", "4223"), lambda _: ""])
def test_damaged_machine_file_is_refused(three, damage):
    path = three[0].folder / "a.server"
    path.write_text(damage(path.read_text()))
    with pytest.raises(ConfigurationError, match="is not a machine file, or is incomplete, or was edited"):
        MachineFile.load(path)


def test_machine_file_may_have_windows_line_ends(three):
    realm, _ = three
    path, before = realm.folder / "a.server", machine(realm, "a")
    path.write_bytes(b"\xef\xbb\xbf" + path.read_bytes().replace(b"\n", b"\r\n"))
    assert MachineFile.load(path) == before


def test_data_folder_is_the_servers_own_folder_only_inside_the_realm(three, tmp_path, home):
    realm, _ = three
    assert default_data_folder(realm.folder / "b.server", machine(realm, "b")) == realm.server(2)
    assert default_data_folder(tmp_path / "b.server", machine(realm, "b")).is_relative_to(home)


def test_data_folder_belongs_to_one_server(three, tmp_path):
    realm, _ = three
    with locked_data_folder(tmp_path / "data"):
        unpack(machine(realm, "a"), tmp_path / "data", enroller=False)
        assert not (tmp_path / "data/machine/enroller").exists()
        with pytest.raises(ConfigurationError, match="another agentbus server"), locked_data_folder(tmp_path / "data"):
            pass
    with pytest.raises(ConfigurationError, match="another server or another realm"):
        unpack(machine(realm, "b"), tmp_path / "data", enroller=False)


def test_single_servers_data_is_not_given_to_a_cluster(tmp_path):
    realm = Fleet(tmp_path).realm
    unpack(machine(realm, "127.0.0.1"), tmp_path / "data", enroller=False)
    realm.grow(3, ["a", "b", "c"], now())
    with pytest.raises(ConfigurationError, match=r"would delete.*agentbus backup"):
        unpack(machine(realm, "a"), tmp_path / "data", enroller=False)


def test_server_options_are_refused_beside_a_file(three, capsys):
    assert main(["server", str(three[0].folder / "a.server"), "--port", "1"]) == 2
    assert "--port cannot be combined with a machine file" in capsys.readouterr().err


@pytest.mark.parametrize("subcommand", ["init", "join-token"])
@pytest.mark.parametrize(
    ("options", "names"),
    [
        (["--agent=shop"], {"shop"}),
        (["--agent=shop", "--heal"], {"shop", "membership", "detection", "healer"}),
        (["--agent=shop", "--agent=*", "--heal"], set()),
    ],
)
def test_token_admits_any_agent_only_with_an_explicit_star(tmp_path, capsys, subcommand, options, names):
    folder = str(tmp_path / "prod")
    if subcommand == "join-token":
        assert main(["realm", "init", folder, "--json"]) == 0
        assert "join_token" not in json.loads(capsys.readouterr().out)
    assert main(["realm", subcommand, folder, *options, "--json"]) == 0
    assert {*JoinToken.decode(json.loads(capsys.readouterr().out)["join_token"]).terms.names} == names


@pytest.mark.parametrize("words", ["join-token prod", "join-token prod --replace", "init other --heal"])
def test_token_without_agents_is_refused_before_anything_changes(three, tmp_path, capsys, monkeypatch, words):
    monkeypatch.chdir(tmp_path)
    before = {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}
    assert main(["realm", *words.split()]) == 2
    assert "Pass --agent NAME" in capsys.readouterr().err
    assert {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()} == before


def test_token_survives_line_breaks_and_a_damaged_token_is_refused(three):
    text = three[1]["join_token"]
    assert JoinToken.decode(textwrap.fill(text, 76).replace("\n", "\r\n")) == JoinToken.decode(text)
    for damaged in (text[:-3], text[:1000], text[:500] + text[501:], text[:500] + "ä" + text[501:]):
        with pytest.raises(ConfigurationError, match="incomplete or mistyped") as raised:
            JoinToken.decode(damaged)
        assert text[20:40] not in str(raised.value)


def test_token_proof_is_bound_to_application_names_and_join_key(tmp_path):
    fleet = Fleet(tmp_path)
    token, granter = fleet.token("shop", "till"), granting_key(join_key(fleet.realm.enroller)).key
    check_token_proof(token.proof(b"one"), b"one", ["till"], granter)
    widened = replace(token, grant=token.grant + b" bank")
    for proof, application, key in [
        (token.proof(b"one"), b"other", granter),
        (token.proof(b"one"), b"one", granting_key("replaced").key),
        (widened.proof(b"one"), b"one", granter),
    ]:
        with pytest.raises(Refused, match="has been replaced"):
            check_token_proof(proof, application, ["till"], key)
    with pytest.raises(Refused, match="only the agents shop, till, and not bank"):
        check_token_proof(token.proof(b"one"), b"one", ["till", "bank"], granter)


@pytest.mark.parametrize("key", [REALM_KEY, f"{BY_HAND}late"])
def test_record_that_a_machine_has_signed_is_ignored(tmp_path, key):
    fleet = Fleet(tmp_path)
    replica = local_replica(fleet.realm)
    fleet.realm.revoke(fleet.by_hand("late").pair.public, now())
    genuine = read_records(fleet.realm.enroller)[key]
    for forged in (signed(key, opened(key, genuine)[1], fleet.realm.signing("enroller")), genuine[:-1], b""):
        replica.merge({key: forged}, stored=True)
        assert replica.records.get(key) != forged
    replica.merge({key: genuine}, stored=True)
    assert replica.records[key] == genuine


def test_older_record_of_the_realm_is_not_adopted_and_is_overwritten(tmp_path):
    fleet = Fleet(tmp_path)
    old = read_records(fleet.realm.enroller)
    thief = fleet.by_hand("thief").pair.public
    fleet.realm.revoke(thief, now())
    replica = local_replica(fleet.realm)
    replica.merge(old, stored=True)
    assert thief in replica.realm.state.revoked
    assert replica.unstored() == [REALM_KEY, f"{BY_HAND}thief"]


def test_records_of_a_cut_operator_key_stop_counting(tmp_path):
    fleet = Fleet(tmp_path)
    fleet.by_hand("planted")
    replica = local_replica(fleet.realm)
    fleet.realm.rotate("operator", now() + 1, keep=False)
    replica.merge({REALM_KEY: read_records(fleet.realm.enroller)[REALM_KEY]}, stored=True)
    assert "planted" not in replica.nodes()


def test_late_renewal_of_a_replaced_key_does_not_take_the_name_back(tmp_path):
    fleet = Fleet(tmp_path)
    fleet.by_hand("till")
    replica = local_replica(fleet.realm)
    old = replica.nodes()["till"]
    member = replace(old.member, key=bytes(32))
    new = replace(old, entries=replace(old.entries, members=(member,)), bound_s=old.bound_s + 1)
    replica.merge({f"{NODE}till": replace(old, updated_s=old.bound_s + 60).encode()})
    replica.merge({f"{NODE}till": new.encode()}, stored=True)
    assert replica.nodes()["till"].member == member
    assert NodeRecord.decode(replica.records[f"{NODE}till"]) == new


@pytest.mark.parametrize(("same_key", "later_s", "added_s"), [(True, 60, 60), (True, -60, 0), (False, 60, 0)])
def test_late_renewal_extends_an_admission_that_is_read_afterwards(tmp_path, same_key, later_s, added_s):
    fleet = Fleet(tmp_path)
    replica = local_replica(fleet.realm)
    fleet.by_hand("till")
    admitted = replace(local_replica(fleet.realm).nodes()["till"], joined=True)
    key = admitted.member.key if same_key else bytes(32)
    renewed = replace(admitted.member, key=key, until_s=admitted.member.until_s + later_s)

    replica.merge({f"{NODE}till": NodeRecord(entries=replace(admitted.entries, members=(renewed,))).encode()})
    replica.merge({f"{NODE}till": admitted.encode()}, stored=True)
    replica.rewrite_completed()

    record = NodeRecord.decode(replica.records[f"{NODE}till"])
    assert record.member == replace(admitted.member, until_s=admitted.member.until_s + added_s)
    assert record.joined
    assert (f"{NODE}till" in replica.unstored()) == bool(added_s)


def test_enroller_accepts_a_mapping_for_streams(tmp_path):
    realm = Fleet(tmp_path).realm
    enroller = Enroller(realm.enroller, streams={"max_bytes": 1 << 30, "max_age_s": 60})
    assert enroller._streams.limits(realm.state) == StreamLimits(max_bytes=1 << 30, max_age_s=60)
    for wrong in ({"max_byte": 1}, {"max_bytes": "1GiB"}, "big"):
        with pytest.raises(ConfigurationError, match=r"streams=.* is not valid.*max_bytes"):
            Enroller(realm.enroller, streams=wrong)


def test_new_host_name_reaches_the_configuration_of_sites(three, capsys):
    realm, _ = three
    make_hub(realm, "a:7422", now())
    write_site(realm, "north", now(), alone_s=60, hosts=[], listen="127.0.0.1", port=4222, hub="", buckets=[])
    assert main(["realm", "renew", str(realm.folder), "--host=a", "--host=b2", "--host=c", "--no-push"]) == 0
    assert "Copy the new server.conf and tls/" in capsys.readouterr().err
    for remote in parse_config((realm.folder / "sites/north/server.conf").read_text())["leafnodes"]["remotes"]:
        assert remote["urls"] == ["tls://a:7422", "tls://b2:7422", "tls://c:7422"]
    assert hosts_of(machine(realm, "b2").files["machine.pem"]) == ["b2"]


def test_doctor_reports_only_a_clock_that_is_certainly_wrong():
    times = {"early": "00:00:07", "right": "00:00:11.123456789", "slow-reply": "00:00:15", "late": "00:10:14"}
    reports = {name: {"now": f"1970-01-01T{time}Z"} for name, time in times.items()}
    assert [finding.description for finding in clock_findings(reports, 10.0, 14.0)] == [
        "The clock of server early differs from this computer's clock by at least 3 s.",
        "The clock of server late differs from this computer's clock by at least 600 s.",
    ]


def test_older_machine_file_gives_way_to_the_file_in_use(three, tmp_path):
    realm, _ = three
    old = machine(realm, "a")
    realm.sign_anew(now() + 5)
    unpack(machine(realm, "a"), tmp_path / "data", enroller=False)
    assert newer_file(old, tmp_path / "data") == machine(realm, "a")
    assert newer_file(machine(realm, "a"), tmp_path / "data") is None


def test_init_refuses_a_port_that_leaves_no_room_for_the_cluster(tmp_path, capsys):
    assert main(["realm", "init", str(tmp_path / "prod"), "--host=a", "--host=b", "--host=c", "--port=64000"]) == 1
    assert "also use port 66000" in capsys.readouterr().err
    assert not (tmp_path / "prod").exists()


def test_each_change_gets_a_later_account_even_after_a_wrong_clock(three):
    realm, _ = three
    times = [decode(realm.sign_anew(at_s))["iat"] for at_s in (now() + DAY_S, now(), now())]
    assert times == [times[0], times[0] + 1, times[0] + 2]
    assert decode(realm.streams_jwt(now()))["iat"] == times[-1]


def test_a_sync_interval_lasts_until_the_next_start(three, tmp_path):
    realm, _ = three
    for given, expected in (("2m", "2m"), (None, "always")):
        unpack(machine(realm, "a"), tmp_path / "data", enroller=False, sync_interval=given)
        assert f'"sync_interval": "{expected}"' in (tmp_path / "data/machine/server.conf").read_text()
