"""Durable events, buckets and leases at a site whose uplink fails, and on leaf nodes that are set up wrongly."""

import asyncio
import contextlib
import shutil
import subprocess
from dataclasses import replace

import numpy as np
import pytest
from structlog.testing import capture_logs

import agentbus.conversations.sessions  # noqa: F401 - on a busy machine, the import would outlast a request
from agentbus import Agent, Context, Node, rpc
from agentbus.cli.commands._site._realm_folder import RealmSiteFolder
from agentbus.cli.commands._site._store_seeding import offline_server
from agentbus.errors import AgentBusError, NoResponders, StorageFailed
from agentbus.learning import Federation, Learner, Update
from agentbus.ledger import COSIGNATURE, Ed25519, Folder, InBucket, Key, Witness
from agentbus.market import EscrowClient, EscrowLedger, audit
from agentbus.messaging._durable._durable_streams import content_spec
from agentbus.messaging._durable._site_setup import set_up_streams
from agentbus.messaging._sites._site_placement import Placement
from agentbus.messaging._sites._site_streams import content_pair
from agentbus.security import KeyPair
from agentbus.sharding import Journal, ShardJob, ShardWorker, collect, local
from agentbus.storage import Bucket
from agentbus.storage.leases._leader_election import open_election_bucket
from agentbus.testing._nats_cluster import free_ports
from agentbus.transport import StreamLimits
from agentbus.transports.embedded._guardian_launcher import find_server
from agentbus.votes import Charter, Clerk, Voter, propose, votes
from harness.site_network import PatientNode, SiteNetwork
from harness.waiting import poll_until
from tests.messaging.test_sites import Note, Reader, Writer, copying


class Desk(Agent):
    @rpc(Note, Note)
    async def chat(self, note: Note, ctx: Context) -> Note:
        async with ctx.session(note.text):
            return note


class Seats(Agent):
    @rpc(Note, Note, key=lambda note: note.text, key_scope="realm")
    async def book(self, note: Note, ctx: Context) -> Note:
        return note


class Lockers(Agent):
    @rpc(Note, Note, key="text")
    async def open(self, note: Note, ctx: Context) -> Note:
        return note


class Sums(ShardWorker):
    def begin(self, shard):
        return [0]

    def step(self, state, batch):
        state[0] += int(batch)
        return b"%d" % state[0]

    def snapshot(self, state):
        return b"%d" % state[0]

    def restore(self, data):
        return [int(data)]


class Adder(Learner):
    federation = "adding"

    def fit(self, weights, plan):
        return Update([weights[0] + 1], samples=1)


class Member(Voter):
    @votes(Note)
    async def opinion(self, proposal: Note, ctx: Context) -> bool:
        return True


def said(logs, words):
    return [line for line in logs if words in line["event"]]


@contextlib.contextmanager
def leaf_pair(folder, hub_domain, leaf_jetstream):
    """Run a hub and a leaf node that `agentbus site` has not configured. Yield their URLs and the hub's process."""
    hub, leaf, uplink = free_ports(3)
    configs = {
        hub: f'leafnodes {{ listen: "127.0.0.1:{uplink}" }}\njetstream {{ store_dir: hub, domain: {hub_domain} }}',
        leaf: f'leafnodes {{ remotes: [{{ url: "nats://127.0.0.1:{uplink}" }}] }}\n{leaf_jetstream}',
    }
    with contextlib.ExitStack() as stack:
        processes = []
        for port, config in configs.items():
            (folder / f"{port}.conf").write_text(f'listen: "127.0.0.1:{port}"\n{config}\n')
            command = [find_server(), "-c", f"{port}.conf"]
            processes.append(stack.enter_context(subprocess.Popen(command, cwd=folder, stderr=subprocess.DEVNULL)))
            stack.callback(processes[-1].kill)
        yield f"nats://127.0.0.1:{hub}", f"nats://127.0.0.1:{leaf}", processes[0]


async def answers(node, agent):
    try:
        await node.request(Note(text="anna"), Note, to=agent)
    except AgentBusError:
        return False
    return True


async def test_an_offline_site_keeps_its_own_storage_and_errors_name_the_uplink(tmp_path):
    async with (
        copying(tmp_path) as network,
        network.node("hub", "office", agents={"help": Desk()}) as office,
        network.node("north", "till", agents=[Desk(), Seats()]) as till,
    ):
        seats = await Bucket.open(till.transport, "seats", realm="default", timeout_s=2)
        await till.request(Note(text="a1"), Note, to="seats")
        await till.request(Note(text="anna"), Note, to="desk")
        await (await open_election_bucket(till)).put("run", b"1")
        assert await (await open_election_bucket(office)).get("run") is not None
        network.uplinks["north"].cut()
        await network.linked("north", up=False)

        await till.request(Note(text="anna"), Note, to="desk")
        await till.add(Lockers())
        await till.request(Note(text="a1"), Note, to="lockers")
        await (await Bucket.open(till.transport, "till", realm="default", site=till.site)).put("cash", b"5")
        with pytest.raises(StorageFailed, match="'north' needs the uplink"):
            await seats.put("a1", b"Ada")
        with pytest.raises(AgentBusError, match="'north' needs the uplink"):
            await till.request(Note(text="a1"), Note, to="seats")
        for node, agent in ((till, "help"), (office, "desk")):
            with pytest.raises(NoResponders, match=f"site '{node.site}', an uplink"):
                await node.request(Note(text="anna"), Note, to=agent)


async def test_an_event_waits_for_its_content_without_using_an_attempt(tmp_path):
    heard = []
    async with (
        copying(tmp_path) as network,
        network.node("hub", "office", agents=[Reader(heard)]) as office,
        network.node("north", "till") as till,
    ):
        _, content = content_pair("default", Placement("hub"), content_spec("default", StreamLimits()))
        await office.transport.ensure_stream(replace(content, exact=True))  # The site's content is not copied.
        await till.publish(Note(text="scan", data=bytes(2_000_000)), durable=True)
        await till.publish(Note(text="small"), durable=True)
        await poll_until(lambda: heard)
        assert heard == [("office", "small", 0, 1)]
        await set_up_streams(office.transport, "default", Placement("hub", sites=("north",)))
        await poll_until(lambda: len(heard) == 2)
        assert heard[1] == ("office", "scan", 2_000_000, 1)
        assert await office.dead_letters.ls() == []


async def test_the_hub_receives_the_events_of_a_site_that_starts_offline_with_an_empty_disk(tmp_path):
    heard = []
    async with copying(tmp_path) as network, network.node("hub", "office", agents=[Reader(heard)]):
        async with network.node("north", "till") as till:
            await till.publish(Note(text="before"), durable=True)
            await poll_until(lambda: heard)
        network.kill("north")
        network.uplinks["north"].cut()
        (store,) = [path for path in network.home("north").iterdir() if path.is_dir()]
        shutil.rmtree(store)
        await network.start("north")
        async with network.node("north", "till") as till:
            await till.publish(Note(text="after"), durable=True)
        network.uplinks["north"].restore()
        await poll_until(lambda: len(heard) == 2)
    assert [each[1] for each in heard] == ["before", "after"]


async def test_two_logs_are_reported_and_an_existing_log_keeps_its_events_when_it_gets_an_outbox(tmp_path):
    heard = []
    with leaf_pair(tmp_path, "hub", "jetstream { store_dir: leaf, domain: north }") as (hub, leaf, _):
        with capture_logs() as logs:
            async with Node(hub, name="office", agents=[Reader(heard), Desk()]) as office, Node(leaf) as till:
                await office.publish(Note(text="old"), durable=True)
                await poll_until(lambda: answers(till, "desk"))
                for _ in range(2):
                    await Bucket.open(till.transport, "seats", realm="default")
                await till.streams.ensure()
                await poll_until(lambda: said(logs, "a leaf node and its hub"))
        assert "agentbus site" in said(logs, "a leaf node and its hub")[0]["remedy"]
        assert [line["bucket"] for line in said(logs, "other sites do not see")] == ["seats"]

        async with Node(hub, name="office", agents=[Reader(heard)]) as office:
            await set_up_streams(office.transport, "default", Placement("hub"))
            await office.publish(Note(text="new"), durable=True)
            await poll_until(lambda: len(heard) >= 2)
            assert (await office.transport.stream_state(office.streams.log)).messages == 2
    assert [each[1] for each in heard] == ["old", "new"]


async def test_a_leaf_node_without_jetstream_blames_its_uplink(tmp_path):
    with leaf_pair(tmp_path, "office", 'default_js_domain: { "$G": office }') as (_, leaf, hub_process):
        async with Node(leaf, agents=[Desk()]) as shop:
            await poll_until(lambda: answers(shop, "desk"))
            hub_process.kill()
            for outcome in await asyncio.gather(
                shop.request(Note(text="anna"), Note, to="desk"),
                shop.publish(Note(text="sale"), durable=True),
                return_exceptions=True,
            ):
                assert "leaf node, check its uplink" in str(outcome)


async def test_a_site_with_identities_has_large_events_turns_sessions_locks_and_returned_letters(tmp_path):
    heard, turns, broken = [], [], ["till"]
    agents = [Reader(heard, broken), Writer(turns), Desk(), Seats(), Lockers()]
    async with (
        SiteNetwork(tmp_path, secure=True) as network,
        network.node("north", "till", agents=agents) as till,
        Node(network.url("north"), identity=network.identity("admin", role="operator")) as admin,
    ):
        async with till.stream(Writer.write, Note(text="turn"), to="writer") as reply:
            assert [note.text async for note in reply] == ["turn"]
        for agent in ("desk", "seats", "lockers"):
            await till.request(Note(text="anna"), Note, to=agent)
        await till.publish(Note(text="scan", data=bytes(2_000_000)), durable=True)
        await poll_until(admin.dead_letters.ls)
        broken.clear()
        await admin.dead_letters.retry((await admin.dead_letters.ls())[0].number)
        await poll_until(lambda: heard)
    assert heard == [("till", "scan", 2_000_000, 1)]


@pytest.mark.parametrize("secure", [False, True])
async def test_a_ledger_a_sharded_job_a_clerk_and_a_coordinator_at_a_site_continue_after_an_outage(tmp_path, secure):
    job, key = ShardJob(name="sums", shards=1), KeyPair.create()
    log_key, witness_key = Ed25519("city/decisions"), Ed25519("city/witness")
    witnesses = {"witness": Key.of(witness_key, COSIGNATURE)}
    charter = Charter("city", members={"member": key.public}, needed=1, log=Key.of(log_key), witnesses=witnesses)
    agents = {
        "ledger": EscrowLedger(issuer="bank"),
        "sums": Sums(job, config=local()),
        "adder": Adder(),
        "witness": Witness(Folder(tmp_path / "witness"), witness_key, logs=[charter.log], new=True),
        "clerk": Clerk(charter, InBucket("decisions", under="clerk"), log_key),
        "member": Member(charter, key),
    }
    options = ("--escrow", "escrow", "--job", "sums", "--bucket", "decisions=>")
    async with SiteNetwork(tmp_path / "realm", secure=secure, realm_options=options) as network:
        who = (
            {"identity": network.identity("bank", jobs=["sums"], names=[*agents, "escrow", "adding"])}
            if secure
            else {"name": "bank"}
        )
        async with PatientNode(network.url("north"), agents=agents, **who) as bank:
            escrow, journal = EscrowClient(bank, timeout_s=60), Journal(bank.transport, "default", job)
            federation = Federation(bank, [np.zeros(1)], name="adding")

            async def is_complete():
                return (await collect(bank.transport, job)).complete

            async def work(number):
                await escrow.transfer(f"pays-{number}", "bank", "alice", 10)
                await journal.put(0, b"5", message_id=str(number))
                await poll_until(is_complete, poll_s=0.25)
                assert (await propose(bank, charter, Note(text=str(number)), key=key, deadline_s=60)).number == number
                async for _ in federation.rounds(number + 1):
                    pass

            await escrow.open("opens", "alice")
            await journal.ensure()
            await work(0)
            network.uplinks["north"].cut()
            with pytest.raises(StorageFailed, match="'north' needs the uplink"):
                await journal.put(0, b"100", message_id="offline")
            network.uplinks["north"].restore()
            await network.linked("north")
            await work(1)
            result = await audit(bank.transport)
            assert (result.sound, result.issued) == (True, 20)
            assert list((await collect(bank.transport, job)).results()) == [b"5", b"10"]
            assert federation.weights[0][0] == 3


async def test_a_site_of_a_cluster_has_its_streams_after_an_interrupted_first_attempt(tmp_path, monkeypatch):
    network = SiteNetwork(tmp_path, sites=(), secure=True)
    port, uplink = free_ports(2)
    await network.command("realm", "init", tmp_path, "--name", "default", "--cluster", 3, "--port", port)
    await network.command("site", "init", tmp_path, "--hub", f"127.0.0.1:{uplink}")

    async def interrupt(*_):
        raise StorageFailed("interrupted")

    add = ("site", "add", tmp_path, "north", "--url", f"tls://127.0.0.1:{port}")  # The hub is down.
    with monkeypatch.context() as patch:
        patch.setattr(RealmSiteFolder, "set_up_site", interrupt)
        with pytest.raises(StorageFailed, match="interrupted"):
            await network.command(*add)
    await network.command(*add, "--update")
    async with (
        offline_server(network.home("north")) as address,
        PatientNode(f"tls://{address}", identity=network.identity("till")) as till,
    ):
        assert (await till.publish(Note(text="sale"), durable=True)).stream == "agentbus_default_out"
