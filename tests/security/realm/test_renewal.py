"""Identities that end while they are used: renewed without losing anything, or a typed error; never a silent client."""

from __future__ import annotations

import asyncio
import time
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
import structlog
from google.protobuf.wrappers_pb2 import Int64Value, StringValue

from agentbus import Agent, Node, on, rpc
from agentbus.agents._handler_context import Context
from agentbus.errors import ConfigurationError, NoResponders, Refused, Unauthorized
from agentbus.security import Credentials, Identity, KeyPair
from agentbus.security import _enrolment_renewal as renewing
from agentbus.security._enrolment_renewal import Renewal, RenewalConfig, join, renewed
from agentbus.security.enroller._service import Enroller
from agentbus.security.realm._identity_issuer import Wanted
from agentbus.security.realm._server_push_and_drift import push
from harness.realm_servers import World, raises
from tests.transports.nats_world import until
from tests.virtual_loop import run_virtually

SHORT = RenewalConfig(at=0.5, jitter=0.05, retry_s=0.2, timeout_s=2.0)
EARLY = RenewalConfig(at=0.1, jitter=0.02, retry_s=0.2)
"""Renewed after a tenth of its time: seconds are left on a busy machine."""


class Worker(Agent):
    """Does durable work, hears live events, answers."""

    def __init__(self) -> None:
        self.done: list[int] = []
        self.heard: list[int] = []

    @on(Int64Value, durable="workers")
    async def work(self, job: Int64Value, ctx: Context) -> None:
        self.done.append(job.value)

    @on(StringValue)
    async def hear(self, said: StringValue, ctx: Context) -> None:
        self.heard.append(int(said.value))

    @rpc(StringValue, StringValue)
    async def answer(self, asked: StringValue, ctx: Context) -> StringValue:
        await asyncio.sleep(0.02)
        return asked


class Answerer(Agent):
    """Answers."""

    @rpc(StringValue, StringValue)
    async def answer(self, asked: StringValue, ctx: Context) -> StringValue:
        return asked


async def joined(world: World, node: str, names: tuple[str, ...], **options: int) -> Credentials:
    """Enrolled over the bus, as a newcomer is."""
    joiner = Credentials.load(world.realm.joiner)
    pair = KeyPair.create()
    secret = (world.realm.enroller / "join.key").read_text().strip()
    wanted = Wanted(key=pair.key, node=node, role="agent", names=names)
    async with Node(identity=Identity(joiner)) as asking:
        return await join(asking, joiner, pair, wanted, secret, time.time(), **options)


@pytest.mark.slow
async def test_it_is_renewed_again_and_again_and_nothing_is_lost_or_comes_twice(world: World, tmp_path: Path) -> None:
    worker = Worker()
    async with world.enroller(valid_s=12), world.node("source") as source:
        (await joined(world, "work", ("worker",))).save(tmp_path / "id")
        identity = Identity.load(tmp_path / "id", renewal=EARLY)
        first = identity.credentials
        async with Node(identity=identity, agents={"worker": worker}) as node:
            sent = 0
            began = time.monotonic()
            while identity.renewals < 3 and time.monotonic() - began < 60.0:
                sent += 1
                await source.publish(Int64Value(value=sent), durable=True)
                await source.publish(StringValue(value=str(sent)))
                reply = await source.request(StringValue(value=str(sent)), StringValue, to="worker", timeout_s=60.0)
                assert reply.value == str(sent)
            assert identity.renewals >= 3
            await until(lambda: sent in worker.done and sent in worker.heard, "all has come")
            assert worker.done == list(range(1, sent + 1))
            assert worker.heard == list(range(1, sent + 1))
            assert node.transport.connected
            assert "link_lost" not in node.transport.statistics().errors  # type: ignore[attr-defined]
        held = Credentials.load(tmp_path / "id")
        assert held.jwt == identity.credentials.jwt != first.jwt
        assert held.enrolled.expires_s > first.enrolled.expires_s


@pytest.mark.slow
async def test_requests_under_way_are_answered_across_a_renewal(world: World) -> None:
    worker = Worker()
    identity = world.identity("work", names=("worker",))
    async with (
        world.enroller(),
        world.node("source") as source,
        Node(identity=identity, agents={"worker": worker}) as node,
    ):
        asks = [
            asyncio.create_task(source.request(StringValue(value=str(n)), StringValue, to="worker", timeout_s=60.0))
            for n in range(40)
        ]
        await until(lambda: node.statistics().frames_received, "the first has come")
        await identity.take(world.realm.enroll(identity.credentials.pair, _again(identity), int(time.time()), 600))
        assert sorted(int(reply.value) for reply in await asyncio.gather(*asks)) == list(range(40))
        assert node.transport.statistics().errors == {}  # type: ignore[attr-defined]


def _again(identity: Identity) -> Wanted:
    held = identity.credentials.enrolled
    return Wanted(key=held.key, node=held.node, role=held.role, names=held.names)


@pytest.mark.slow
async def test_what_ends_without_an_enroller_is_told_and_not_silent(world: World) -> None:
    identity = Identity(world.credentials("alone", valid_s=4), renewal=SHORT)
    async with Node(identity=identity) as node:
        await until(lambda: not node.transport.connected, "cut off at the end")
        await until(lambda: raises(node, Unauthorized), "typed")
        with pytest.raises(Unauthorized, match="has expired, and no enroller has renewed it yet"):
            node.transport.send("plant.ev.x", b"")
        with pytest.raises(Unauthorized):
            await node.publish(StringValue(value="x"))
    assert node.transport.statistics().errors["unauthorized"] >= 1  # type: ignore[attr-defined]


@pytest.mark.slow
async def test_durable_work_waits_for_who_has_expired_and_could_not_be_renewed(world: World, tmp_path: Path) -> None:
    """No enroller is there: each way to speak is a typed error with its remedy, it is logged, and no work is lost."""
    worker = Worker()
    async with world.enroller(), world.node("source") as source:
        pass  # the realm's streams are there, and the enroller has gone
    async with world.node("source") as source:
        await source.publish(Int64Value(value=1), durable=True)
        world.credentials("work", names=("worker",), valid_s=5).save(tmp_path / "id")
        identity = Identity.load(tmp_path / "id", renewal=SHORT)
        with structlog.testing.capture_logs() as logs:
            async with Node(identity=identity, agents={"worker": worker}) as node:
                await until(lambda: worker.done == [1], "work is done")
                await until(lambda: not node.transport.connected, "cut off at the end")
                await until(lambda: raises(node, Unauthorized), "typed")
                await source.publish(Int64Value(value=2), durable=True)
                said = StringValue(value="x")
                for speaking in (
                    node.publish(Int64Value(value=3), durable=True),
                    node.publish(said),
                    node.request(said, StringValue, to="worker"),
                    node.send(said, to="worker"),
                ):
                    with pytest.raises(
                        Unauthorized,
                        match=r"has expired(, and no enroller has renewed it yet|\. Run agentbus identity enroll)",
                    ):
                        await speaking
                assert worker.done == [1]
                held = Credentials.load(tmp_path / "id")
                world.realm.enroll(held.pair, _again(identity), int(time.time()), 600).save(tmp_path / "id")
                await until(lambda: worker.done == [1, 2], "work that waited is done")
    told = [entry for entry in logs if entry["event"] == "identity not renewed"]
    assert told, "the renewals that failed"
    assert any("has expired, and no enroller has renewed it yet" in str(entry) for entry in logs)


@pytest.mark.slow
async def test_who_has_expired_while_no_enroller_was_there_comes_back(world: World, tmp_path: Path) -> None:
    world.credentials("work", names=("worker",), valid_s=4).save(tmp_path / "id")
    identity = Identity.load(tmp_path / "id", renewal=SHORT)
    async with world.node("source") as source, Node(identity=identity, agents={"worker": Answerer()}) as node:
        await until(lambda: not node.transport.connected, "cut off at the end")
        async with world.enroller():
            await until(lambda: node.transport.connected, "back")
            reply = await source.request(StringValue(value="1"), StringValue, to="worker", timeout_s=60.0)
            assert reply.value == "1"
    assert Credentials.load(tmp_path / "id").enrolled.expires_s > time.time() + 600


async def test_what_was_taken_by_hand_does_not_come_back_with_an_older_file(world: World) -> None:
    now_s, pair = int(time.time()), KeyPair.create()
    former, present = (
        world.realm.enroll(pair, Wanted(key=pair.key, node="hall", role="agent", names=names), at_s, 3600)
        for names, at_s in ((("door", "safe"), now_s - 60), (("door",), now_s))
    )
    async with world.enroller(), Node(identity=Identity(present)) as node:
        with pytest.raises(Refused, match="enrolled by hand since then"):
            await renewed(node, former, time.time())
        assert (await renewed(node, present, time.time())).enrolled.names == ("door",)


async def test_a_file_that_has_expired_within_the_last_week_is_renewed_at_the_start(world: World) -> None:
    now_s = int(time.time())
    days = {"monday": 1, "saturday": 6, "before": 8}

    def expired(node: str, role: str, days: int) -> Identity:
        pair = KeyPair.create()
        wanted = Wanted(key=pair.key, node=node, role=role)
        made = world.realm.enroll(pair, wanted, now_s - days * 86400, 3600)
        return Identity(made, renewal=replace(SHORT, valid_s=600))

    identities = {node: expired(node, "agent", ago) for node, ago in days.items()}
    desk = expired("desk", "operator", 1)
    async with world.enroller():
        for node in ("monday", "saturday"):
            async with Node(identity=identities[node]) as started:
                assert started.transport.connected
            assert identities[node].renewals == 1
            enrolled = identities[node].credentials.enrolled
            assert enrolled.expires_s - enrolled.issued_s == 600, "as it wants it"
        for identity in (identities["before"], desk):
            with pytest.raises(Unauthorized, match=r"has expired\. Run agentbus identity enroll again"):
                await Node(identity=identity).start()


def test_its_end_is_not_slept_over(monkeypatch: pytest.MonkeyPatch) -> None:
    """The pauses of what is valid for long grow to more than the week in which it may come back."""
    day_s = 86400
    enrolled = SimpleNamespace(node="work", issued_s=0, expires_s=200 * day_s)
    asked: list[float] = []

    async def nobody(*_: Any, **__: Any) -> None:
        raise NoResponders("no enroller")

    async def main() -> None:
        loop = asyncio.get_running_loop()

        def clock() -> float:
            return 134 * day_s + loop.time()

        async def come_back() -> object:
            asked.append(clock())
            return held

        async def take(*_: Any, **__: Any) -> None:
            pass

        held = SimpleNamespace(enrolled=enrolled, realm=SimpleNamespace(realm="plant", sites={}))
        holder = SimpleNamespace(credentials=held, site="", found=lambda: None, come_back=come_back, take=take)
        renewal = Renewal(cast("Any", holder), RenewalConfig(), clock)
        await renewal._renew(cast("Any", None))  # pyright: ignore[reportPrivateUsage]

    monkeypatch.setattr(renewing, "renewed", nobody)
    run_virtually(main())
    assert enrolled.expires_s <= asked[0] < enrolled.expires_s + 2


@pytest.mark.slow
async def test_who_is_enrolled_again_by_hand_goes_on(world: World, tmp_path: Path) -> None:
    world.credentials("back", valid_s=4).save(tmp_path / "id")
    identity = Identity.load(tmp_path / "id", renewal=SHORT)
    async with Node(identity=identity) as node:
        await until(lambda: not node.transport.connected, "cut off at the end")
        held = Credentials.load(tmp_path / "id")
        world.realm.enroll(held.pair, _again(identity), int(time.time()), 600).save(tmp_path / "id")
        await until(lambda: node.transport.connected, "back")


@pytest.mark.slow
async def test_who_is_enrolled_again_under_another_key_speaks_by_it(world: World, tmp_path: Path) -> None:
    """What connects anew signs anew, too."""
    world.credentials("back", names=("worker",), valid_s=4).save(tmp_path / "id")
    identity = Identity.load(tmp_path / "id", renewal=SHORT)
    async with world.node("source") as source, Node(identity=identity, agents={"worker": Answerer()}) as node:
        await until(lambda: not node.transport.connected, "cut off at the end")
        world.credentials("back", names=("worker",)).save(tmp_path / "id")
        await until(lambda: node.transport.connected, "back")
        reply = await source.request(StringValue(value="1"), StringValue, to="worker", timeout_s=60.0)
        assert reply.value == "1"


async def test_a_key_that_was_changed_in_the_file_is_gone_over_to(world: World, tmp_path: Path) -> None:
    """As `agentbus identity rotate` does while the node runs: its renewal does not bring the former key back."""
    async with world.enroller(valid_s=12):
        (await joined(world, "work", ("worker",))).save(tmp_path / "id")
        identity = Identity.load(tmp_path / "id", renewal=EARLY)
        former = identity.credentials
        worker = Worker()
        async with world.node("source") as source, Node(identity=identity, agents={"worker": worker}) as node:
            async with Node(identity=Identity(former)) as asking:
                (await renewed(asking, former, time.time(), fresh=KeyPair.create())).save(tmp_path / "id")
            fresh = Credentials.load(tmp_path / "id").pair
            await until(lambda: identity.renewals >= 2, "taken over, and renewed")
            assert identity.credentials.pair == fresh == Credentials.load(tmp_path / "id").pair
            assert node.transport.connected
            reply = await source.request(StringValue(value="1"), StringValue, to="worker", timeout_s=60.0)
            assert reply.value == "1"


async def test_who_is_expired_is_not_let_in(world: World) -> None:
    stale = world.identity("late", at_s=int(time.time()) - 100, valid_s=50)
    with pytest.raises(Unauthorized, match="has expired"):
        async with Node(identity=stale):
            pass


async def test_a_new_key_in_place_of_the_present_one(world: World) -> None:
    async with world.enroller():
        identity = Identity(await joined(world, "moves", ("mover",)))
        former = identity.credentials
        async with Node(identity=identity) as node:
            fresh = KeyPair.create()
            await identity.take(await renewed(node, former, time.time(), fresh=fresh))
            assert identity.credentials.pair == fresh
            assert node.transport.connected
            with pytest.raises(Refused, match="is enrolled with another key"):
                await joined(world, "moves", ("mover",))


async def test_another_key_of_a_role_is_taken_with_the_next_renewal(world: World) -> None:
    async with world.enroller(), world.node("stays") as node:
        identity = node._identity
        assert isinstance(identity, Identity)
        before = identity.credentials
        now_s = int(time.time())
        await push(world.realm, world.realm.rotate("agent", now_s), now_s)
        assert node.transport.connected, "what the former key signed is valid until it expires"
        await node.transport.flush()
        await identity.take(await renewed(node, before, time.time()))
        assert identity.credentials.enrolled.issuer != before.enrolled.issuer
        assert node.transport.connected
        now_s = int(time.time())
        await push(world.realm, world.realm.rotate("agent", now_s, keep=False), now_s)
        await until(lambda: not node.transport.connected, "cut off with the key")
        await until(lambda: raises(node, Unauthorized), "typed")


@pytest.mark.slow
async def test_an_enroller_that_is_away_is_asked_again(world: World) -> None:
    async with world.enroller():
        held = await joined(world, "waits", ("waiter",), valid_s=20)
    identity = Identity(held, renewal=RenewalConfig(at=0.03, jitter=0.01, retry_s=0.2, timeout_s=1.0))
    async with Node(identity=identity) as node:
        await asyncio.sleep(1.5)
        assert identity.renewals == 0
        async with world.enroller():
            await until(lambda: identity.renewals, "renewed")
            assert node.transport.connected


async def test_a_folder_without_a_realm(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="create a realm with agentbus realm init"):
        Enroller(tmp_path)
