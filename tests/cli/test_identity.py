"""``agentbus realm`` and ``agentbus identity``: what they write, and how they fail. That they work on a running realm
is shown by the guide's test."""

from __future__ import annotations

import asyncio
import json
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest
import structlog

from agentbus.cli._main import main
from agentbus.errors import ConfigurationError
from agentbus.security import Credentials, KeyPair
from agentbus.security.admission import Admitted, Application, Quorum
from agentbus.security.enroller._one_time_tokens import read_application, read_voucher
from agentbus.security.realm._admission_config import AdmissionConfig, read_demands
from agentbus.security.realm._certificates import hosts_of
from agentbus.security.realm._operator_folder import RealmFolder
from agentbus.security.realm._registry_file import read_books
from agentbus.transports.nats import NatsTransport
from harness.nats_server import free_cluster_port


@pytest.fixture(autouse=True)
def logs_as_before() -> Iterator[None]:
    """Commands say how this process logs: other tests are not to find it so."""
    before = structlog.get_config()
    yield
    structlog.configure(**before)


@pytest.fixture(autouse=True)
def short_connection_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    """No server runs in these tests, so the commands need not keep trying to reach one."""
    connect = NatsTransport.connect

    async def connect_briefly(transport, *, timeout_s, **options):
        await connect(transport, timeout_s=0.01, **options)

    monkeypatch.setattr(NatsTransport, "connect", connect_briefly)


@pytest.fixture
def port() -> str:
    return str(free_cluster_port(1))


@pytest.fixture
def realm(tmp_path: Path, port: str, capsys: pytest.CaptureFixture[str]) -> str:
    """A realm's folder, made by the command."""
    folder = str(tmp_path / "realm")
    words = ["--name", "plant", "--bucket", "leases={agent}", "--bucket", "leases={agent}.>", "--job", "forecast"]
    words += ["--escrow", "till", "--port", port]
    assert main(["realm", "init", folder, *words]) == 0
    capsys.readouterr()
    return folder


def told(capsys: pytest.CaptureFixture[str]) -> dict[str, object]:
    return json.loads(capsys.readouterr().out)  # type: ignore[no-any-return]


def failure(capsys: pytest.CaptureFixture[str], *words: str, status: int = 1) -> str:
    assert main(words) == status
    caught = capsys.readouterr()
    assert caught.out == ""
    return caught.err


def test_a_realm_is_what_was_asked_for(realm: str, port: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["realm", "show", realm, "--json"]) == 0
    shown = told(capsys)
    assert (shown["realm"], shown["urls"], shown["jobs"]) == ("plant", [f"tls://127.0.0.1:{port}"], ["forecast"])
    assert shown["escrows"] == ["till"]
    assert shown["buckets"] == ["checkpoints={agent}.>", "leases={agent},{agent}.>"]
    layout = RealmFolder(realm).state.layout
    assert layout.streams["KV_plant_leases"] == (
        "$KV.plant_leases.{{tag(agent)}}",
        "$KV.plant_leases.{{tag(agent)}}.>",
    )
    assert "agentbus_plant_shard_forecast_in" in layout.streams


def test_a_realm_is_not_overwritten(realm: str, capsys: pytest.CaptureFixture[str]) -> None:
    before = (Path(realm) / "offline" / "operator.nk").read_text()
    assert "holds a realm already" in failure(capsys, "realm", "init", realm)
    assert (Path(realm) / "offline" / "operator.nk").read_text() == before


@pytest.mark.parametrize(
    "words",
    [
        ["--cluster", "10"],
        ["--cluster", "3", "--host", "a", "--host", "b"],
        ["--name", "a.b"],
        ["--bucket", "a b"],
        ["--job", "a.b"],
        ["--host", "not a host"],
    ],
)
def test_realms_that_can_not_be(tmp_path: Path, words: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert failure(capsys, "realm", "init", str(tmp_path / "r"), *words).startswith("error: ")
    assert not (tmp_path / "r" / "realm.json").exists()


def test_a_node_is_enrolled_for_a_job_of_the_realms(
    realm: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path, words = str(tmp_path / "a.id"), ["--realm-dir", realm, "--node", "a", "--agent", "w1"]
    assert main(["identity", "enroll", path, *words, "--job", "forecast", "--json"]) == 0
    assert told(capsys)["jobs"] == ["forecast"]
    assert Credentials.load(path).enrolled.jobs == ("forecast",)
    assert "no job 'nope'" in failure(capsys, "identity", "enroll", path, *words, "--job", "nope")


@pytest.mark.parametrize(
    ("given", "allowed"),
    [(["cab", "healer"], ["cab", "healer", "membership", "detection"]), (["*"], ["*"])],
)
def test_heal_adds_the_services_to_an_enrolment_a_request_and_a_token(
    realm: str, tmp_path: Path, capsys: pytest.CaptureFixture[str], given: list[str], allowed: list[str]
) -> None:
    identity = str(tmp_path / "north.id")
    for command in (
        ["identity", "enroll", identity, "--realm-dir", realm],
        ["identity", "request", str(tmp_path / "request"), "--key", identity, "--joiner", f"{realm}/joiner.id"],
        ["realm", "token", realm, str(tmp_path / "token")],
    ):
        assert main([*command, "--node", "north", *(f"--agent={name}" for name in given), "--heal", "--json"]) == 0
        assert told(capsys)["agents"] == allowed
    words = ["identity", "enroll", identity, "--joiner", f"{realm}/joiner.id", "--token", str(tmp_path / "token")]
    assert "Pass it to 'agentbus identity request'" in failure(capsys, *words, "--heal", status=2)


def test_a_key_is_made_shown_and_enrolled_by_hand(
    realm: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    key, file = tmp_path / "key", tmp_path / "id"
    assert main(["identity", "new", str(key), "--json"]) == 0
    public = told(capsys)["key"]
    assert stat.S_IMODE(key.stat().st_mode) == 0o600
    words = ["--realm-dir", realm, "--node", "hall", "--agent", "door", "--agent", "gate", "--key", str(key)]
    assert main(["identity", "enroll", str(file), *words, "--json"]) == 0
    assert told(capsys)["key"] == public
    assert main(["identity", "show", str(file), "--json"]) == 0
    shown = told(capsys)
    assert (shown["key"], shown["node"], shown["role"], shown["agents"]) == (public, "hall", "agent", ["door", "gate"])
    assert Credentials.load(file).enrolled.names == ("door", "gate")
    assert "already exists" in failure(capsys, "identity", "new", str(key))


def test_revoking_by_file_and_by_key(realm: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = str(tmp_path / "id")
    assert main(["identity", "enroll", file, "--realm-dir", realm, "--node", "hall"]) == 0
    public = Credentials.load(file).pair.public
    capsys.readouterr()
    assert main(["identity", "revoke", file, "--realm-dir", realm, "--no-push", "--json"]) == 0
    assert told(capsys)["revoked"] == public
    assert public in RealmFolder(realm).state.revoked
    assert main(["identity", "revoke", public, "--realm-dir", realm, "--no-push"]) == 0
    capsys.readouterr()
    assert "nor an enrolled node" in failure(capsys, "identity", "revoke", "nobody", "--realm-dir", realm)


def test_an_identity_of_another_realm_is_not_revoked(
    realm: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    other, file = str(tmp_path / "other"), str(tmp_path / "id")
    assert main(["realm", "init", other, "--name", "staging", "--port", str(free_cluster_port(1))]) == 0
    assert main(["identity", "enroll", file, "--realm-dir", other, "--node", "hall"]) == 0
    capsys.readouterr()
    said = failure(capsys, "identity", "revoke", file, "--realm-dir", realm, "--no-push", status=2)
    assert "is an identity of another realm, 'staging'" in said
    assert RealmFolder(realm).state.revoked == {}


def test_a_node_is_revoked_with_all_its_keys(realm: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    files = [str(tmp_path / name) for name in ("lost", "found")]
    for file in files:
        assert main(["identity", "enroll", file, "--realm-dir", realm, "--node", "desk"]) == 0
    capsys.readouterr()
    assert "did you mean 'desk'?" in failure(capsys, "identity", "revoke", "Desk", "--realm-dir", realm, "--no-push")
    assert main(["identity", "revoke", "desk", "--realm-dir", realm, "--no-push", "--json"]) == 0
    lost, found = (Credentials.load(file).pair.public for file in files)
    shown = told(capsys)
    assert (shown["revoked"], shown["former_keys"]) == (found, [lost])
    assert {*RealmFolder(realm).state.revoked} == {lost, found}


async def test_revocations_at_the_same_time_are_all_kept(realm: str) -> None:
    keys = [KeyPair.create().public for _ in range(6)]
    folders = [RealmFolder(realm) for _ in keys]  # all read it before the first changes it
    acts = (asyncio.to_thread(folder.revoke, key, 1) for folder, key in zip(folders, keys, strict=True))
    await asyncio.gather(*acts)
    assert {*RealmFolder(realm).state.revoked} == {*keys}


def test_an_enrolment_that_can_not_be_saved_costs_nothing(
    realm: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "nodes" / "north.id"
    words = ["identity", "enroll", str(file), "--realm-dir", realm, "--node", "north"]
    assert "can't write the key to" in failure(capsys, *words)
    assert not [each for each in read_books(RealmFolder(realm).enroller).members if each.node == "north"]
    file.parent.mkdir()
    file.mkdir()  # the key can be kept, and the identity can't
    assert "can't write" in failure(capsys, *words)
    (member,) = [each for each in read_books(RealmFolder(realm).enroller).members if each.node == "north"]
    file.rmdir()
    assert main(words) == 0
    assert Credentials.load(file).pair.key == member.key, "the next attempt is with the same key"
    assert [each.name for each in file.parent.iterdir()] == ["north.id"]


def test_a_byte_order_mark_spoils_no_identity(realm: str, tmp_path: Path) -> None:
    file = tmp_path / "id"
    assert main(["identity", "enroll", str(file), "--realm-dir", realm, "--node", "hall"]) == 0
    file.write_text(file.read_text("utf-8"), "utf-8-sig")
    assert Credentials.load(file).enrolled.node == "hall"


@pytest.mark.parametrize(("servers", "hosts"), [(1, ["broker.example"]), (3, ["a.example", "b.example", "c.example"])])
def test_the_servers_of_a_realm_move(
    servers: int, hosts: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    folder = str(tmp_path / "realm")
    assert main(["realm", "init", folder, "--cluster", str(servers)]) == 0
    ports = [url.rpartition(":")[2] for url in RealmFolder(folder).public.urls]
    words = [word for host in hosts for word in ("--host", host)]
    assert main(["realm", "renew", folder, "--no-push", *words]) == 0
    realm = RealmFolder(folder)
    assert [*realm.public.urls] == [f"tls://{host}:{port}" for host, port in zip(hosts, ports, strict=True)]
    assert {*hosts, "127.0.0.1"} <= {*hosts_of(realm.certificate)}
    assert Credentials.load(realm.joiner).realm.urls == realm.public.urls
    for number in range(servers if servers > 1 else 0):
        text = (realm.server(number + 1) / "server.conf").read_text()
        assert all(f"nats-route://{host}:" in text for host in hosts)
    capsys.readouterr()
    assert "name one for all, or one for each" in failure(
        capsys, "realm", "renew", folder, "--host", "x", "--host", "y"
    )


def test_rotating_changes_the_key_that_issues(realm: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    before = RealmFolder(realm).public.roles["agent"]
    assert main(["realm", "rotate", realm, "agent", "--no-push"]) == 0
    assert "check that no node is behind" in capsys.readouterr().err
    after = RealmFolder(realm).public.roles["agent"]
    assert after[1:] == before[:1]
    assert main(["realm", "rotate", realm, "agent", "--cut", "--no-push"]) == 0
    assert len(RealmFolder(realm).public.roles["agent"]) == 1
    capsys.readouterr()
    assert "no role 'king'" in failure(capsys, "realm", "rotate", realm, "king", status=2)


@pytest.mark.parametrize(
    ("words", "status", "why"),
    [
        (["identity", "enroll", "x", "--node", "n"], 2, "either --realm-dir to enroll locally, or --joiner"),
        (["identity", "enroll", "x", "--node", "n", "--joiner", "y"], 1, "can't read y"),
        (
            ["identity", "enroll", "x", "--node", "n", "--realm-dir", "nowhere"],
            1,
            "create a realm with agentbus realm init",
        ),
        (["identity", "show", "nowhere"], 1, "create one with agentbus identity new"),
        (["identity", "rotate", "nowhere"], 1, "create one with agentbus identity enroll"),
        (["ps", "--identity", "nowhere"], 1, "create one with agentbus identity enroll"),
        (["realm", "push", "nowhere"], 1, "create a realm with agentbus realm init"),
        (["server", "--secure", "--show-credentials"], 2, "uses no password"),
    ],
)
def test_what_is_missing(words: list[str], status: int, why: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert why in failure(capsys, *words, status=status)


def test_the_servers_of_a_realm_that_is_down(realm: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert "NotConnected" in failure(capsys, "realm", "push", realm)


def test_without_the_operators_keys(realm: str, capsys: pytest.CaptureFixture[str]) -> None:
    before = (Path(realm) / "enroller" / "roles" / "agent.nk").read_text()
    (Path(realm) / "offline").rename(Path(realm) / "elsewhere")
    assert "needs the offline keys, so bring it back" in failure(capsys, "realm", "rotate", realm, "agent", "--no-push")
    assert (Path(realm) / "enroller" / "roles" / "agent.nk").read_text() == before


@pytest.mark.parametrize(
    ("words", "why"),
    [
        (["--admit", "friendship"], "Use join-key, quorum:K or puzzle:BITS"),
        (["--admit", "quorum:0"], "is not a valid admission rule"),
        (["--admit", "quorum:1", "--admit", "quorum:2"], "each rule only once"),
        (["--admit", "puzzle:25"], "24 bits at most"),
        (["--quota", "many"], "is not a quota"),
        (["--quota", "1/0"], "is not a quota"),
        (["--quota", "1/60:no-vote!"], "is not a quota"),
    ],
)
def test_demands_that_can_not_be(
    tmp_path: Path, words: list[str], why: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert why in failure(capsys, "realm", "init", str(tmp_path / "r"), *words)
    assert not (tmp_path / "r").exists()


def test_what_an_enroller_demands_is_a_setting(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    folder = tmp_path / "r"
    words = ["--admit", "quorum:2", "--admit", "puzzle:8", "--quota", "5/86400:no-vote", "--probation", "60"]
    assert main(["realm", "init", str(folder), *words]) == 0
    demands = read_demands(folder / "enroller")
    assert demands == AdmissionConfig(admit=("quorum:2", "puzzle:8"), quota="5/86400:no-vote", probation_s=60.0)
    assert demands.demanded_quota() == (5, 86400.0, "no vote")
    path = folder / "enroller" / "admission.json"
    for broken in ("", "{}", '{"admit": ["x"], "quota": "", "probation_s": 0}', '{"admit": 1, "quota": "", "x": 0}'):
        path.write_text(broken)
        with pytest.raises(ConfigurationError, match=r"admission\.json: "):
            read_demands(folder / "enroller")


def test_a_token_is_a_file_and_its_secret_is_shown_nowhere(
    realm: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "gate.token"
    assert main(["realm", "token", realm, str(path), "--node", "gate", "--agent", "door"]) == 0
    shown = capsys.readouterr()
    secret = json.loads(path.read_text())["token"]
    assert secret not in shown.out + shown.err
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert secret not in (Path(realm) / "enroller" / "register.json").read_text()
    assert "no role 'king'" in failure(capsys, "realm", "token", realm, str(path), "--node", "gate", "--role", "king")
    path.write_text("{}")
    joiner = str(Path(realm) / "joiner.id")
    enroll = ["identity", "enroll", str(tmp_path / "id"), "--joiner", joiner]
    assert "holds no token" in failure(capsys, *enroll, "--token", str(path))
    assert "give exactly one of --node" in failure(capsys, *enroll, "--token", str(path), "--node", "x", status=2)
    assert "give exactly one of --node" in failure(capsys, *enroll, status=2)


def test_a_member_vouches_for_what_was_signed_and_not_for_itself(
    realm: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    key, request, word, member = (str(tmp_path / name) for name in ("key", "request", "word", "member.id"))
    joiner = str(Path(realm) / "joiner.id")
    assert main(["identity", "new", key]) == 0
    asking = ["identity", "request", request, "--key", key, "--joiner", joiner, "--node", "hall", "--agent", "door"]
    assert main(asking) == 0
    assert main(["identity", "enroll", member, "--realm-dir", realm, "--node", "anna"]) == 0
    capsys.readouterr()
    assert main(["identity", "vouch", member, request, word, "--json"]) == 0
    assert told(capsys)["agents"] == ["door"]
    asked, voucher = read_application(Path(request)), read_voucher(Path(word))
    assert voucher.key == Credentials.load(member).pair.key
    assert Quorum(1, [voucher.key]).decide(
        Application(body=asked.body, key=asked.wanted.key, realm="plant", node="hall", vouchers=(voucher,)),
        voucher.until_s - 1.0,
    ) == Admitted()  # fmt: skip
    itself = str(tmp_path / "itself.id")
    assert main(["identity", "enroll", itself, "--realm-dir", realm, "--node", "hall", "--key", key]) == 0
    capsys.readouterr()
    assert "cannot vouch for itself" in failure(capsys, "identity", "vouch", itself, request, word, status=2)
    text = Path(request).read_text()
    shown = json.loads(text)
    for damage in ({"signature": shown["signature"][::-1]}, {"application": "AAAA"}, {"application": 1}):
        Path(request).write_text(json.dumps({**shown, **damage}))
        assert failure(capsys, "identity", "vouch", member, request, word)
    Path(word).write_text("{}")
    with pytest.raises(ConfigurationError, match="holds no voucher"):
        read_voucher(Path(word))


def test_what_people_read_in_an_application_is_not_what_is_vouched_for(
    realm: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Whoever hands the file on may write another node's name beside what was signed: the command shows what was."""
    key, request, word, member = (str(tmp_path / name) for name in ("key", "request", "word", "member.id"))
    assert main(["identity", "new", key]) == 0
    joiner = str(Path(realm) / "joiner.id")
    assert main(["identity", "request", request, "--key", key, "--joiner", joiner, "--node", "vault"]) == 0
    assert main(["identity", "enroll", member, "--realm-dir", realm, "--node", "anna"]) == 0
    Path(request).write_text(json.dumps({**json.loads(Path(request).read_text()), "node": "hall"}))
    capsys.readouterr()
    assert main(["identity", "vouch", member, request, word, "--json"]) == 0
    assert told(capsys)["node"] == "vault"


@pytest.mark.parametrize(
    ("words", "why"),
    [
        (["identity", "enroll", "x", "--realm-dir", "REALM", "--token", "t"], "--token"),
        (["identity", "enroll", "x", "--realm-dir", "REALM", "--node", "x", "--join-key", "k"], "--join-key"),
        (["identity", "enroll", "x", "--joiner", "j", "--token", "t", "--role", "operator"], "cannot be combined"),
        (["identity", "enroll", "x", "--joiner", "j", "--request", "r", "--agent", "a"], "cannot be combined"),
    ],
)
def test_words_that_would_count_for_nothing(
    realm: str, words: list[str], why: str, capsys: pytest.CaptureFixture[str]
) -> None:
    words = [realm if word == "REALM" else word for word in words]
    assert why in failure(capsys, *words, status=2)


def test_by_hand_and_by_a_token_there_is_no_more_than_the_realm_has(
    realm: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    for act in (["realm", "token", realm, str(tmp_path / "t")], ["identity", "enroll", str(tmp_path / "t"),
                "--realm-dir", realm]):  # fmt: skip
        assert "no role 'king': the roles are agent" in failure(capsys, *act, "--node", "x", "--role", "king")
        assert "has no job 'nothing'" in failure(capsys, *act, "--node", "x", "--job", "nothing")
    assert not (tmp_path / "t").exists()


def test_a_node_is_revoked_by_its_name(realm: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Its key may be one that only whoever stole the former one knows."""
    assert main(["identity", "enroll", str(tmp_path / "id"), "--realm-dir", realm, "--node", "hall"]) == 0
    capsys.readouterr()
    public = Credentials.load(tmp_path / "id").pair.public
    assert "'gate' is neither" in failure(capsys, "identity", "revoke", "gate", "--realm-dir", realm, "--no-push")
    assert main(["identity", "revoke", "hall", "--realm-dir", realm, "--no-push", "--json"]) == 0
    assert told(capsys)["revoked"] == public
    assert public in RealmFolder(realm).state.revoked
    again = ["identity", "enroll", str(tmp_path / "x"), "--realm-dir", realm, "--node", "hall"]
    (tmp_path / "key").write_text(Credentials.load(tmp_path / "id").pair.reveal_seed())
    (tmp_path / "key").chmod(0o600)
    assert "has been revoked" in failure(capsys, *again, "--key", str(tmp_path / "key"))


def test_who_can_vouch_for_nobody_is_told(realm: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    key, asked, joiner = str(tmp_path / "k"), str(tmp_path / "r"), f"{realm}/joiner.id"
    assert main(["identity", "new", key]) == 0
    assert main(["identity", "request", asked, "--key", key, "--joiner", joiner, "--node", "new"]) == 0
    capsys.readouterr()
    assert "cannot vouch" in failure(capsys, "identity", "vouch", joiner, asked, str(tmp_path / "v"), status=2)


def test_a_value_stands_apart_from_its_name(realm: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["realm", "show", realm]) == 0
    assert "certificate until 2" in capsys.readouterr().out


def test_a_key_is_taken_from_an_enrolled_identity(
    realm: str, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    identity = str(tmp_path / "hall.id")
    enroll = ("identity", "enroll", "--realm-dir", realm, "--node", "hall", "--json")
    assert main([*enroll, identity]) == 0
    first = told(capsys)
    assert main([*enroll, str(tmp_path / "again.id"), "--key", identity]) == 0
    assert told(capsys)["key"] == first["key"]


def test_a_revocation_counts_though_no_server_is_there(
    realm: str, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    assert main(["identity", "enroll", str(tmp_path / "hall.id"), "--realm-dir", realm, "--node", "hall"]) == 0
    assert main(["identity", "revoke", "hall", "--realm-dir", realm]) == 0
    assert "The change is saved in the folder and its machine files" in capsys.readouterr().err
    assert RealmFolder(realm).state.revoked
