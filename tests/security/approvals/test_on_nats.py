"""Approvals on a real broker, by ``agentbus approve`` as a process: what waits, yes, no, and what must not count.

These tests check a guarantee of SECURITY.md (T15): an approver sees the actual request, and the decision is logged.
"""

from __future__ import annotations

import asyncio
import secrets
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from agentbus import Agent, Node
from agentbus._support._subjects import Subjects
from agentbus.cli._main import main
from agentbus.conversations import tool
from agentbus.errors import Refused
from agentbus.security import Enrolment, KeyPair, signed_enrolment
from agentbus.security.approvals import Approvals, WaitingCall, WaitingReply, WaitingRequest, _pending_call_conversion
from agentbus.wire.v1.tools_pb2 import CallTool, ToolResult
from examples.climate.v1.climate_pb2 import Reading, TargetReply
from harness.nats_server import NatsServer
from harness.waiting import until
from tests.cli.commands import agentbus, environment

from .refunds import assistant, desk, leave_waiting, outcome
from .world import ANNA, MALLORY, Recorder, Till, say, waiting

KNOWN = ("--import", "examples.climate.v1.climate_pb2")


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NatsServer]:
    """A running nats-server."""
    running = NatsServer(tmp_path_factory.mktemp("nats"))
    running.start()
    yield running
    running.stop(kill=True)


@pytest.fixture
def where(server: NatsServer) -> tuple[str, ...]:
    """The words that say where: a realm of its own."""
    return ("--url", server.url, "--realm", f"r{secrets.token_hex(6)}")


def waiting_at(node: Node) -> int:
    """How many calls wait at the desk of a node."""
    desk = node.cells["approvals"].agent
    assert isinstance(desk, Approvals)
    return len(desk._docket)


def asking(client: Node, celsius: float) -> asyncio.Task[TargetReply]:
    request = client.request(Reading(room="hall", celsius=celsius), TargetReply, to="till", timeout_s=120)
    return asyncio.create_task(request)


@pytest.mark.slow
async def test_a_person_says_yes_and_no(where: tuple[str, ...], tmp_path: Path) -> None:
    _, url, _, realm = where
    key = tmp_path / "anna.nk"
    ANNA.save(key)
    till, book = Till(), Recorder()
    async with (
        Node(url, realm=realm, name="shop", agents=[till, Approvals([ANNA.public]), book]) as shop,
        Node(url, realm=realm, name="other", agents=[Approvals([ANNA.public])]),
        Node(url, realm=realm, name="client") as client,
    ):
        good, bad = asking(client, 5), asking(client, 5000)
        await until(lambda: waiting_at(shop) == 2, within_s=60.0)
        told, table = await asyncio.gather(
            agentbus("approve", "ls", *where, *KNOWN, "--json"), agentbus("approve", "ls", *where)
        )
        calls = {call["request"]["message"]["celsius"]: call for call in told.objects}
        assert set(calls) == {5.0, 5000.0}
        first = calls[5.0]
        assert (first["approval"], first["agent"], first["behavior"]) == ("payments", "till", "pay")
        assert (first["node"], first["sender"]) == ("shop", "client")
        assert 0 < first["remaining_s"] <= 120
        head, *rows = table.out.splitlines()
        assert head.split() == ["ID", "APPROVAL", "CALL", "NODE", "ASKED", "BY", "LEFT", "REQUEST"]
        assert len(rows) == 2
        assert "type examples.climate.v1.Reading is not known here" in rows[0]

        signing = ("approve", "yes", first["id"], "--key")
        refusing = ("approve", "no", calls[5000.0]["id"], "--reason", "too much", *where, "--json")
        yes, no = await asyncio.gather(
            agentbus(*signing, str(key), "--reason", "small", *where, *KNOWN),
            agentbus(*refusing, env=environment(AGENTBUS_SEED=ANNA.reveal_seed())),
        )
        assert (yes.status, yes.err) == (0, "")
        assert '"celsius": 5.0' in yes.out
        assert (await good).celsius == 5
        assert no.objects[0]["answer"] == "no"
        with pytest.raises(Refused, match="says no: too much"):
            await bad
        await until(lambda: len(book.heard) == 2)
    assert {(event.reason, event.by) for event in book.heard} == {("small", ANNA.public), ("too much", ANNA.public)}
    assert till.paid == [5]
    for ended in (told, table, yes, no):
        assert ANNA.reveal_seed() not in ended.out + ended.err


@pytest.mark.slow
async def test_a_yes_that_counts_at_one_of_two_nodes_of_one_name_is_no_failure(
    where: tuple[str, ...], tmp_path: Path
) -> None:
    _, url, _, realm = where
    ANNA.save(tmp_path / "anna.nk")
    till = Till()
    async with (
        Node(url, realm=realm, name="shop", agents=[till, Approvals([ANNA.public])]) as shop,
        Node(url, realm=realm, name="shop", agents=[Approvals([ANNA.public])]),
        Node(url, realm=realm, name="client") as client,
    ):
        bill = asking(client, 5)
        await until(lambda: waiting_at(shop) == 1, within_s=60.0)
        id = next(iter(shop.cells["approvals"].agent._docket)).about.id  # type: ignore[attr-defined]  # noqa: A001
        yes = await agentbus("approve", "yes", id, "--key", str(tmp_path / "anna.nk"), *where)
        assert yes.status == 0
        assert "node 'shop' runs 2 times" in yes.err
        assert (await bill).celsius == 5


class Shop(Agent):
    @tool(approval="payments")
    async def order(self, item: str) -> str:
        """Orders something."""
        return "ordered"


async def test_a_tools_arguments_are_shown_without_an_import(where: tuple[str, ...]) -> None:
    _, url, _, realm = where
    call = CallTool(name="order", arguments='{"item": "a boat"}')
    async with (
        Node(url, realm=realm, name="shop", agents=[Shop(), Approvals([ANNA.public])]),
        Node(url, realm=realm, name="client") as client,
        client.stream(call, ToolResult, to="shop", timeout_s=60) as parts,
    ):
        assert (await anext(parts)).waits_for == "payments"
        table = await agentbus("approve", "ls", *where)
    assert '"arguments": {"item": "a boat"}' in table.out


@pytest.mark.slow
async def test_what_must_not_count_does_not(where: tuple[str, ...], tmp_path: Path) -> None:
    _, url, _, realm = where
    ANNA.save(tmp_path / "anna.nk")
    MALLORY.save(tmp_path / "mallory.nk")
    till = Till()
    async with (
        Node(url, realm=realm, name="shop", agents=[till, Approvals([ANNA.public])]) as shop,
        Node(url, realm=realm, name="client") as client,
    ):
        paid, unpaid = asking(client, 5), asking(client, 6)
        await until(lambda: waiting_at(shop) == 2, within_s=60.0)
        (where_one, one), (_, other) = await waiting(client, desks=1)
        assert (await say(client, where_one, one, desks=1)).error == ""
        await until(lambda: len(till.paid) == 1)
        again, forged = await asyncio.gather(
            agentbus("approve", "yes", one.id, *where, "--key", str(tmp_path / "anna.nk")),
            agentbus("approve", "yes", other.id, *where, "--key", str(tmp_path / "mallory.nk")),
        )
        assert (again.status, f"no call '{one.id}' waits. It was already decided" in again.err) == (1, True)
        assert (forged.status, "Unauthorized" in forged.err, "not an approver" in forged.err) == (1, True, True)
        assert len(till.paid) == 1
        for call in (paid, unpaid):
            call.cancel()


@pytest.mark.slow
async def test_a_person_is_shown_all_of_it_or_told_that_it_is_not(where: tuple[str, ...]) -> None:
    """A field of a newer schema is not passed over in silence; what is large is shown by its number."""
    _, url, _, realm = where
    async with (
        Node(url, realm=realm, name="shop", agents=[Till(), Approvals([ANNA.public])]) as shop,
        Node(url, realm=realm, name="client") as client,
    ):
        newer = Reading.FromString(
            Reading(room="x" * 3000).SerializeToString() + b"\xf0\x01\x07" * 70 + b"\xfa\x01\x06secret"
        )
        paying = asyncio.create_task(client.request(newer, TargetReply, to="till", timeout_s=120))
        await until(lambda: waiting_at(shop) == 1, within_s=60.0)
        ((_, call),) = await waiting(client, desks=1)
        short, untyped, whole, unknown = await asyncio.gather(
            agentbus("approve", "ls", *where, *KNOWN),
            agentbus("approve", "ls", call.id, *where),
            agentbus("approve", "ls", call.id, *where, *KNOWN, "--json"),
            agentbus("approve", "ls", "7", *where),
        )
        assert f"{shlex.join(['agentbus', 'approve', 'ls', call.id, *where])} shows it" in short.out
        (shown,) = whole.objects
        assert shown["request"]["note"] == "it has fields that the local version of examples.climate.v1.Reading lacks"
        assert shown["request"]["fields"] == [
            [1, "text", "x" * 3000],
            *[[30, "varint", 7]] * 70,
            [31, "text", "secret"],
        ]
        assert shown["request"]["hex"] == newer.SerializeToString().hex()
        assert f"1:'{'x' * 3000}' {'30:7 ' * 70}31:'secret'" in untyped.out
        assert (unknown.status, "no call '7' waits" in unknown.err) == (1, True)
        paying.cancel()


@pytest.mark.slow
async def test_an_enrolled_person(where: tuple[str, ...], tmp_path: Path) -> None:
    _, url, _, realm = where
    issuer = KeyPair.create()
    till = Till()
    async with (
        Node(url, realm=realm, agents=[till, Approvals(issuers={issuer.key: "approver"})]) as shop,
        Node(url, realm=realm, name="client") as client,
    ):
        now_s = int(shop.bus.clock_us() / 1e6)
        enrolment = Enrolment(
            key=ANNA.key,
            realm=realm,
            node="anna",
            names=("payments",),
            role="approver",
            issued_s=now_s,
            expires_s=now_s + 600,
            issuer=issuer.key,
        )
        (tmp_path / "anna.enrolment").write_bytes(signed_enrolment(enrolment, issuer))
        ANNA.save(tmp_path / "anna.nk")
        paying = asking(client, 5)
        await until(lambda: waiting_at(shop) == 1, within_s=60.0)
        ((_, call),) = await waiting(client, desks=1)
        words = ("approve", "yes", call.id, "--key", str(tmp_path / "anna.nk"))
        shown = await agentbus(*words, "--enrolment", str(tmp_path / "anna.enrolment"), *where)
        assert shown.status == 0, shown.err
        assert (await paying).celsius == 5


async def test_a_desk_that_lies_gets_no_signature(where: tuple[str, ...], tmp_path: Path) -> None:
    """Another node claims the call's number and shows a smaller sum."""
    _, url, _, realm = where
    ANNA.save(tmp_path / "anna.nk")
    till = Till()
    async with (
        Node(url, realm=realm, name="shop", agents=[till, Approvals([ANNA.public])]) as shop,
        Node(url, realm=realm, name="liar") as liar,
    ):
        paying = asking(liar, 5000)
        await until(lambda: waiting_at(shop) == 1, within_s=60.0)
        ((_, call),) = await waiting(liar, desks=1)
        payload = Reading(celsius=5).SerializeToString()
        claim = WaitingCall(id=call.id, approval="payments", agent="till", payload=payload)
        claim.payload_size = len(payload)
        lie = WaitingReply(realm=realm, node="shop", calls=[claim]).SerializeToString()
        subject = Subjects(realm).all(WaitingRequest.DESCRIPTOR.full_name)
        liar.transport.subscribe(subject, lambda _s, _b, reply, _h: liar.transport.send(reply, lie))
        await liar.transport.flush()
        told = await agentbus("approve", "yes", call.id, "--key", str(tmp_path / "anna.nk"), *where)
        assert (told.status, "several nodes claim call" in told.err) == (1, True)
        assert (till.paid, paying.done()) == ([], False)
        paying.cancel()


async def test_where_no_desk_is_that_is_told(where: tuple[str, ...]) -> None:
    ended = await agentbus("approve", "ls", *where, "--timeout", "0.3")
    assert (ended.status, ended.out) == (1, "")
    assert "NoResponders" in ended.err


@pytest.mark.parametrize(
    ("words", "why"),
    [
        (("ls", "--reason", "x"), "go with yes and no"),
        (("ls", "--key", "x"), "go with yes and no"),
        (("yes",), "needs the ID of a call"),
        (("no", "7"), "no signing key was given"),
    ],
)
def test_words_that_do_not_go_together_are_told(
    words: tuple[str, ...], why: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("AGENTBUS_SEED", raising=False)
    assert main(["approve", *words]) == 2
    assert why in capsys.readouterr().err


def test_files_that_are_not_there_are_told(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["approve", "yes", "7", "--key", str(tmp_path / "none")]) == 1
    assert "agentbus identity new" in capsys.readouterr().err
    ANNA.save(tmp_path / "anna.nk")
    words = ["--key", str(tmp_path / "anna.nk"), "--enrolment", str(tmp_path / "none")]
    assert main(["approve", "yes", "7", *words]) == 1
    assert "no enrolment in" in capsys.readouterr().err


def test_a_missing_extra_is_told(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "agentbus.cli.commands._approve._list_and_answer", raising=False)
    monkeypatch.setitem(sys.modules, "agentbus.security", None)  # type: ignore[arg-type]
    assert main(["approve", "ls"]) == 1
    assert "ModuleNotFoundError" in capsys.readouterr().err  # no extra provides this module
    missing = ModuleNotFoundError("no nacl", name="nacl")

    def find(name: str, *_: object) -> None:
        if name == "agentbus.cli.commands._approve._list_and_answer":
            raise missing

    monkeypatch.setattr(sys, "meta_path", [SimpleNamespace(find_spec=find), *sys.meta_path])
    assert main(["approve", "ls"]) == 1
    assert 'pip install "agentbus-network[security]"' in capsys.readouterr().err


@pytest.mark.slow
async def test_parked_turns_are_listed_and_woken(where: tuple[str, ...], monkeypatch: pytest.MonkeyPatch) -> None:
    _, url, _, realm = where
    monkeypatch.setattr(_pending_call_conversion, "LIST_BYTES", 500)
    async with Node(url, realm=realm, name="shop", agents=[assistant(), desk()]) as node:
        turns = [await leave_waiting(node, session=f"c{number}") for number in range(4)]
        listed = await agentbus("approve", "ls", *where, "--json", "--timeout", "60")
        assert sorted(call["message_id"] for call in listed.objects) == sorted(turns)
        await say(node, *(await waiting(node, desks=1))[0], approved=False, desks=1)
        assert "says no" in await outcome(node, turns[0], 60.0)
