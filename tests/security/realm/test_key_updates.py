"""Running nodes receive rotations, cuts and revocations from the enrollers."""

import asyncio
import hashlib
import time
import zlib
from dataclasses import replace

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Context, Node, rpc
from agentbus.approvals import two_of
from agentbus.errors import ConfigurationError, NotYetTrusted, Unauthorized
from agentbus.security import Credentials, Identity, KeyPair, _enrolment_renewal, _worker_identity
from agentbus.security._realm_keys import CurrentKeys
from agentbus.security.approvals import (
    AnswerReply,
    AnswerRequest,
    Approvals,
    WaitingReply,
    WaitingRequest,
    answer_to,
    signed_answer,
)
from agentbus.security.enroller import _key_updates
from agentbus.security.realm import Layout, RealmFolder, Wanted, create, serve_realm
from agentbus.security.realm._machine_files import MachineFile
from agentbus.security.realm._peer_replicas import connect
from agentbus.security.realm._server_push_and_drift import push
from harness.folders import copy_folder
from harness.machine_fleet import eventually, now
from harness.nats_server import free_port
from harness.realm_servers import World
from harness.waiting import poll_until
from tests.cli.commands import agentbus


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(_key_updates, "POLL_S", 0.2)
    monkeypatch.setattr(_key_updates, "START_S", 30.0)
    monkeypatch.setattr(_enrolment_renewal, "ROTATION_S", (0.1, 0.2))
    monkeypatch.setattr(_enrolment_renewal, "LOOK_S", 0.05)
    monkeypatch.setattr(_worker_identity, "LOOK_S", 0.05)


@pytest.fixture
def offline(tmp_path):
    """A realm whose server is not started."""
    return World(tmp_path)


def refusal(receiver, signer, *, durable=False):
    sender = Identity(signer)
    frame = sender.guard.seal(b"", subject="s", reply="", source=sender.node, epoch=time.time_ns(), durable=durable)
    try:
        receiver.guard.open(frame, subject="s", reply="", ear="", durable=durable)
    except Unauthorized as error:
        return error
    return None


def learn(identity, jwt):
    identity._learn(CurrentKeys.of_statement(jwt, identity.credentials.realm))


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("role", ["agent", "observer", "operator", "approver"])
async def test_a_running_node_follows_a_rotation_a_revocation_and_a_cut(world, role):
    identity, first = world.identity("node", role), world.credentials("first", "joiner")
    async with world.enroller(), Node(identity=identity):
        world.realm.rotate("joiner", now())
        second = world.credentials("second", "joiner")
        await poll_until(lambda: not refusal(identity, second))
        world.realm.revoke(second.pair.public, now())
        await poll_until(lambda: "revoked" in str(refusal(identity, second)))
        assert not refusal(identity, first)
        world.realm.rotate("joiner", now(), keep=False)
        await poll_until(lambda: "was cut" in str(refusal(identity, first)))


@pytest.mark.slow
async def test_a_node_catches_up_at_its_start_and_after_a_disconnection(world):
    identity, anna, bert = world.identity("node"), world.credentials("anna"), world.credentials("bert")
    world.realm.revoke(anna.pair.public, now())
    async with world.enroller(), Node(identity=identity) as node:
        assert refusal(identity, anna)
        world.stop()
        await poll_until(lambda: not node.transport.connected)
        world.realm.revoke(bert.pair.public, now())
        world.start()
        await poll_until(lambda: refusal(identity, bert))


@pytest.mark.slow
async def test_nodes_and_workers_renew_under_each_new_key(world, tmp_path):
    for name in ("single", "workers"):
        world.credentials(name, names=()).save(tmp_path / name)
    single, worker = Identity.load(tmp_path / "single"), _worker_identity.WorkerIdentity.follow(tmp_path / "workers")
    parent = _worker_identity.renewing(tmp_path / "workers", None)
    async with world.enroller(), Node(identity=single), parent, Node(identity=worker):
        await push(world.realm, world.realm.rotate("agent", now()), now())
        key = world.realm.signing("agent").key
        await poll_until(lambda: single.guard.enrolment.issuer == worker.guard.enrolment.issuer == key)
        await push(world.realm, world.realm.rotate("joiner", now()), now())
        await poll_until(lambda: single.credentials.asking.enrolled.issuer == world.realm.signing("joiner").key)


def test_a_renewal_waits_until_an_enroller_has_the_key(offline):
    held = offline.credentials("node")
    keys = CurrentKeys.of_statement(offline.realm.rotate("agent", now()), held.realm)
    new, old = keys.roles["agent"]
    assert not replace(keys, available=frozenset({old})).can_update(held)
    assert replace(keys, available=frozenset({new})).can_update(held)


async def test_a_node_ignores_malformed_replies_and_other_operators(world, tmp_path):
    identity = world.identity("node")
    foreign = World(tmp_path).realm.account_jwt(now() + 99)
    async with world.node("enroller", role="enroller") as relay:

        def answer(subject, body, reply, headers):
            for wrong in (b"\xff\n", b"\nno zlib", b"\n" + zlib.compress(foreign.encode())):
                relay.transport.send(reply, wrong)
            relay.transport.send(reply, b"\n" + zlib.compress(genuine.encode()))

        anna = world.credentials("anna")
        genuine = world.realm.revoke(anna.pair.public, now())
        relay.transport.subscribe("plant.in.enroller.keys", answer)
        await relay.transport.flush()
        async with Node(identity=identity):
            await poll_until(lambda: refusal(identity, anna))
    assert identity.issuers() == world.realm.public.issuers


def test_an_older_statement_does_not_remove_a_key(offline):
    identity, old = offline.identity("node"), offline.realm.account_jwt(now())
    learn(identity, offline.realm.rotate("agent", now()))
    learn(identity, old)
    assert identity.issuers() == offline.realm.public.issuers


async def test_a_restored_folder_old_credentials_and_a_restart_undo_nothing(offline, tmp_path):
    path, revoked, cut = tmp_path / "id", offline.credentials("anna"), offline.credentials("bert", "approver")
    offline.credentials("node").save(path)
    copy_folder(offline.realm.folder, tmp_path / "restored")
    identity = Identity.load(path)
    offline.realm.revoke(revoked.pair.public, now())
    learn(identity, offline.realm.rotate("approver", now(), keep=False))
    learn(identity, RealmFolder(tmp_path / "restored").sign_anew(now() + 99))
    await identity.take(Credentials.load(path))
    for each in (identity, Identity.load(path), offline.identity("newcomer")):
        assert "revoked" in str(refusal(each, revoked))
        assert "was cut" in str(refusal(each, cut))


@pytest.mark.parametrize(("revoked_in_s", "refused"), [(60, False), (-60, True)])
def test_a_durable_event_counts_if_it_precedes_the_revocation(offline, revoked_in_s, refused):
    identity, anna = offline.identity("node"), offline.credentials("anna")
    learn(identity, offline.realm.revoke(anna.pair.public, now() + revoked_in_s))
    assert bool(refusal(identity, anna, durable=True)) is refused


def test_an_event_of_a_new_key_waits_at_a_node_whose_enroller_lags(offline):
    identity = offline.identity("node", at_s=now() + 50)
    offline.realm.rotate("agent", now())
    assert isinstance(refusal(identity, offline.credentials("new"), durable=True), NotYetTrusted)


class Till(Agent):
    @rpc(StringValue, StringValue, approval=two_of("finance", "legal"))
    async def pay(self, bill: StringValue, ctx: Context) -> StringValue:
        return bill


@pytest.mark.slow
@pytest.mark.parametrize("how", ["revoked", "listed and revoked", "cut"])
async def test_a_withdrawn_approver_counts_neither_before_nor_afterwards(world, how):
    anna, bert, cleo = (world.credentials(name, "approver") for name in ("anna", "bert", "cleo"))
    bank, listed = world.identity("bank"), [bert, cleo, anna] if "listed" in how else [bert, cleo]
    desk = Approvals([each.pair.public for each in listed], issuers=bank.issuers())
    async with world.enroller(), Node(identity=bank, agents=[Till(), desk]), world.node("bot") as bot:
        paying = asyncio.create_task(bot.request(StringValue(value="5"), StringValue, to="till", timeout_s=90))
        listing = await eventually(lambda: bot.request(WaitingRequest(), WaitingReply), lambda reply: reply.calls)

        async def forward(person):
            (call,) = listing.calls
            digest = hashlib.sha256(call.payload).digest()
            answer = answer_to(listing, call, approved=True, reason="", at_us=bot.bus.clock_us(), payload_sha256=digest)
            signed = signed_answer(answer, person.pair)
            request = AnswerRequest(signed=signed, key=person.pair.key, enrolment=person.enrolment)
            return (await bot.request(request, AnswerReply, timeout_s=60)).error

        assert await forward(anna) == ""
        if how == "cut":
            world.realm.rotate("approver", now(), keep=False)
        else:
            world.realm.revoke(anna.pair.public, now())
        await poll_until(lambda: refusal(bank, anna))
        assert [await forward(each) for each in (anna, bert, cleo)] == ["Unauthorized", "", ""]
        assert (await paying).value == "5"


@pytest.mark.slow
async def test_rotate_names_the_identities_that_it_locks_out(offline):
    async def rotate(*options):
        ended = await agentbus("realm", "rotate", str(offline.realm.folder), "agent", "--no-push", *options)
        offline.realm = RealmFolder(offline.realm.folder)
        return ended.err

    offline.credentials("old")
    offline.credentials("other", "observer")
    assert "locks out" not in await rotate()
    offline.credentials("new")
    assert "locks out the identities of old." in await rotate()
    assert "locks out the identities of new." in await rotate("--cut")


@pytest.mark.slow
async def test_rotate_names_all_valid_identities_but_only_the_latest_expired_identities(offline):
    for number in range(12):
        offline.credentials(f"valid-{number}")
        pair = KeyPair.create()
        offline.realm.enroll(pair, Wanted(key=pair.key, node=f"gone-{number}", role="agent"), now() - 600 + number, 60)
    ended = await agentbus("realm", "rotate", str(offline.realm.folder), "agent", "--no-push", "--cut")
    assert ended.err.count("valid-") == 12
    assert "gone-3, gone-2, and 2 more." in ended.err


@pytest.mark.extended
async def test_doctor_lists_the_nodes_that_are_behind(world):
    async with world.enroller():
        world.credentials("stopped", "approver")
    pair = KeyPair.create()
    world.realm.enroll(pair, Wanted(key=pair.key, node="expired", role="agent"), now() - 120, 60)
    await push(world.realm, world.realm.rotate("agent", now()), now())
    async with world.node("uninformed"):
        await push(world.realm, world.realm.rotate("approver", now()), now())
        async with world.node("current"):
            ended = await agentbus("doctor", str(world.realm.folder))
    assert "signing keys or revocations: uninformed." in ended.out
    assert "the next rotation removes: stopped." in ended.out
    assert "stopped nodes have a previous signing key: expired." in ended.err


@pytest.mark.slow
async def test_rotate_and_doctor_name_a_read_only_file_under_the_previous_key(world, tmp_path, monkeypatch):
    def refuse(*_):  # File permissions do not apply to root.
        raise ConfigurationError("read-only file system")

    world.credentials("mounted").save(path := tmp_path / "mounted.id")
    async with world.enroller(), Node(identity=(identity := Identity.load(path))):
        statement = world.realm.rotate("agent", now())
        monkeypatch.setattr(Credentials, "save", refuse)
        await push(world.realm, statement, now())
        await poll_until(lambda: identity.renewals)
        checked = await agentbus("doctor", str(world.realm.folder))
        rotated = await agentbus("realm", "rotate", str(world.realm.folder), "agent")
    assert "read-only identity files have a previous signing key: mounted." in checked.out
    assert "read-only identity files of mounted." in rotated.err


@pytest.mark.slow
async def test_second_rotation_of_the_enrollers_names_the_tokens_and_no_internal_node(tmp_path):
    realm = create(tmp_path / "realm", Layout(realm="plant"), now_s=now(), ports=[free_port()])
    machine = MachineFile.load(realm.folder / realm.state.machines[0])
    async with serve_realm(realm, now_s=now()), connect(machine, realm.public.urls):
        await push(realm, realm.rotate("enroller", now()), now())
        ended = await agentbus("realm", "rotate", str(realm.folder), "enroller")
    assert "invalidates all join tokens" in ended.err
    assert "store-check" not in ended.err
