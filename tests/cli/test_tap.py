"""``agentbus tap``: messages as they travel, decoded as far as their types are known."""

from __future__ import annotations

import asyncio
import json
import os
import signal
from collections.abc import AsyncIterator

import pytest
from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet

from agentbus import Agent, Context, Node, on, rpc
from agentbus._support._subjects import Subjects
from agentbus.cli._types._message_decoding import open_body, type_in
from agentbus.cli._types._message_type_registry import KnownTypes, load_types
from agentbus.declared._type_description_replies import DESCRIBE, TypeDescriptions
from agentbus.messaging._encoding._serialization import PLAIN, Frame, encode_frame
from examples.climate.v1.climate_pb2 import Alarm, Reading
from harness.nats_server import NatsServer
from tests.cli.commands import ROOT, agentbus, end, finish, line, line_with, running
from tests.cli.world import Echo

TYPES = ("--import", "examples.climate.v1.climate_pb2")
READING = "examples-climate-v1-Reading"
INT32, ONE = FieldDescriptorProto.TYPE_INT32, FieldDescriptorProto.LABEL_OPTIONAL


class Thermometer(Agent):
    """Answers in parts, and waits before the last until it is told to go on."""

    def __init__(self) -> None:
        self.more = asyncio.Event()

    @rpc(Reading, Reading)
    async def measure(self, wanted: Reading, ctx: Context) -> AsyncIterator[Reading]:
        yield Reading(room="hall", celsius=20)
        await self.more.wait()
        yield Reading(room="hall", celsius=21)


class Siren(Agent):
    @on(Reading)
    async def warn(self, reading: Reading, ctx: Context) -> None:
        await ctx.publish(Alarm(room=reading.room))


@pytest.fixture
async def node(server: NatsServer, realm: str) -> AsyncIterator[Node]:
    async with Node(server.url, realm=realm, name="n1", agents={"echo": Echo()}) as node:
        yield node


def words(server: NatsServer, realm: str, *more: str) -> tuple[str, ...]:
    return ("tap", "--url", server.url, "--realm", realm, *more)


async def test_coalesced_messages_are_shown_one_by_one(server: NatsServer, realm: str, node: Node) -> None:
    async with running(*words(server, realm, "--json", "--count", "20", *TYPES)) as process:
        assert await line(process.stderr) == f"listening to {realm}.ev.>\n"
        for number in range(20):
            await node.publish(Reading(room="hall", celsius=number), topic="north")
        seen = [json.loads(await line(process.stdout)) for _ in range(20)]
        assert await process.wait() == 0
    assert [entry["message"].get("celsius", 0.0) for entry in seen] == list(range(20))
    first = seen[0]
    assert first["subject"] == f"{realm}.ev.{READING}.north"
    assert (first["type"], first["source"]) == ("examples.climate.v1.Reading", "n1")
    assert len({entry["id"] for entry in seen}) == 20


async def test_a_type_that_is_not_known_is_shown_by_its_fields(server: NatsServer, realm: str, node: Node) -> None:
    async with running(*words(server, realm, "--count", "1")) as process:
        await line(process.stderr)
        payload = Reading(room="hall", celsius=1.5).SerializeToString()
        frame = Frame("city.Unheard", "n1", 1, 0, 1, 0, [payload], [], [], [])
        node.transport.send(f"{realm}.ev.city-Unheard", PLAIN + encode_frame(frame))
        told = await line(process.stdout)
    assert told.endswith("  n1  (type city.Unheard is not known here; 15 bytes) 1:'hall' 2:1.5\n")


async def test_a_type_is_described_by_its_sender_or_by_an_agent_that_hears_it(
    server: NatsServer, realm: str, node: Node
) -> None:
    await node.add(Siren())
    async with running(*words(server, realm, "--count", "2", "--json")) as process:
        await line(process.stderr)
        await node.publish(Reading(room="hall"))
        seen = [json.loads(await line(process.stdout)) for _ in range(2)]
    assert [(one["source"], one["type"], one["message"]) for one in seen] == [
        ("n1", "examples.climate.v1.Reading", {"room": "hall"}),
        ("siren", "examples.climate.v1.Alarm", {"room": "hall"}),
    ]


async def test_a_sender_with_a_newer_type_describes_it_again(server: NatsServer, realm: str, node: Node) -> None:
    wind = FileDescriptorProto(name="declared/sky.Wind.proto", package="sky", syntax="proto3")
    message = wind.message_type.add(name="Wind")

    def describe(subject: str, body: bytes, reply: str, headers: object) -> None:
        node.transport.send(reply, TypeDescriptions(files=FileDescriptorSet(file=[wind])).SerializeToString())

    def publish(epoch: int, payload: bytes) -> None:
        frame = Frame("sky.Wind", "vane", epoch, 0, 1, 0, [payload], [], [], [])
        node.transport.send(f"{realm}.ev.sky-Wind", PLAIN + encode_frame(frame))

    node.transport.subscribe(Subjects(realm).agent("vane", DESCRIBE), describe)
    async with running(*words(server, realm, "--json")) as process:
        await line(process.stderr)
        seen: list[object] = []
        for number, name in enumerate(("speed", "angle"), 1):
            message.field.add(name=name, number=number, type=INT32, label=ONE)
            publish(epoch=number, payload=b"\x08\x03\x10\x5a"[: 2 * number])
            seen.append(json.loads(await line(process.stdout))["message"])
    assert seen == [{"speed": 3}, {"speed": 3, "angle": 90}]


@pytest.mark.slow
async def test_types_are_chosen_by_name(server: NatsServer, realm: str, node: Node) -> None:
    more = ("--type", "Alarm", "--count", "2", "--json", "--proto", str(ROOT / "protos"))
    async with running(*words(server, realm, *more)) as process:
        await line(process.stderr)
        for room in ("a", "b"):
            await node.publish(Reading(room=room))
            await node.publish(Alarm(room=room))
        seen = [json.loads(await line(process.stdout)) for _ in range(2)]
    assert [entry["message"] for entry in seen] == [{"room": "a"}, {"room": "b"}]


async def test_requests_and_replies_can_be_watched(server: NatsServer, realm: str, node: Node) -> None:
    async with running(*words(server, realm, f"{realm}.>", "--count", "2", "--json", *TYPES)) as process:
        await line(process.stderr)
        await node.request(Reading(room="x"), Reading, to="echo", timeout_s=60.0)
        asked, answered = [json.loads(await line(process.stdout)) for _ in range(2)]
    assert (asked["subject"], asked["message"]) == (f"{realm}.to.echo.{READING}", {"room": "x"})
    assert (answered["source"], answered["message"]) == ("echo", {"room": "X", "celsius": 1.0})
    assert asked["reply"].startswith(answered["subject"])


async def test_parts_have_their_numbers_and_signs_of_life_their_names(
    server: NatsServer, realm: str, node: Node
) -> None:
    thermometer = Thermometer()
    await node.add(thermometer)
    subject = f"{realm}.in.>"
    async with (
        running(*words(server, realm, subject)) as process,
        running(*words(server, realm, subject, "--json", "--type", "Reading", "--type", "LastPart")) as more,
        Node(server.url, realm=realm, name="n2") as asker,
    ):
        for each in (process, more):
            await line(each.stderr)
        async with asker.stream(Reading(), Reading, to="thermometer") as answer:
            assert (await anext(answer)).celsius == 20
            first = await line(process.stdout)
            sign = await line_with(process.stdout, "Signs")
            thermometer.more.set()
            second = await line_with(process.stdout, "part 2")
            async for _ in answer:
                pass
            last = await line_with(process.stdout, "end")
        seen = [json.loads(await line(more.stdout)) for _ in range(3)]
    assert first.endswith('  thermometer  part 1 to request 1  {"room": "hall", "celsius": 20.0}\n')
    assert sign.endswith('  thermometer  Signs {"node": "n1", "begun": ["1"], "parts": [1]}\n')
    assert 'part 2 to request 1  {"room": "hall", "celsius": 21.0}' in second
    assert last.endswith("  thermometer  end of the answer to request 1, parts: 2\n")
    assert [(one["answers"], one.get("part"), one.get("parts")) for one in seen] == [
        (1, 1, None),
        (1, 2, None),
        (1, None, 2),
    ]


async def test_ctrl_c_ends_it_quietly(server: NatsServer, realm: str) -> None:
    async with running(*words(server, realm)) as process:
        await line(process.stderr)
        ended = await end(process, signal.SIGINT)
    assert (ended.status, ended.out, ended.err) == (130, "", "")


async def test_a_reader_that_goes_ends_it_quietly(server: NatsServer, realm: str, node: Node) -> None:
    unread, written = os.pipe()
    async with running(*words(server, realm), stdout=written) as process:
        os.close(written)
        await line(process.stderr)
        os.close(unread)
        await node.publish(Reading(room="hall"))
        ended = await finish(process)
    assert (ended.status, ended.err) == (141, "")


@pytest.mark.parametrize(
    ("more", "status", "told"),
    [
        (("a b",), 1, "error: SubjectError: subject 'a b': token 'a b' contains whitespace"),
        (("a..b",), 1, "error: SubjectError: subject 'a..b' has an empty token"),
        ((">.a",), 1, "error: SubjectError: subject '>.a': '>' may only come last"),
        (("--count", "1", "--timeout", "0.1"), 1, "error: DeadlineExceeded: fewer than 1 message on "),
        (("--timeout", "0.1"), 0, ""),
    ],
    ids=range(5),
)
async def test_how_it_ends(server: NatsServer, realm: str, more: tuple[str, ...], status: int, told: str) -> None:
    ended = await agentbus(*words(server, realm, *more))
    assert (ended.status, ended.out) == (status, "")
    notes = [text for text in ended.err.splitlines() if not text.startswith("listening")]
    assert len(notes) == bool(told)
    assert "".join(notes).startswith(told)


# -- decoding ----------------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def known() -> KnownTypes:
    return load_types(["examples.climate.v1.climate_pb2"], [], [])


def frame(kind: str, *payloads: bytes) -> bytes:
    return PLAIN + encode_frame(Frame(kind, "n1", 1, 0, 5, 0, list(payloads), [], [], []))


def test_what_is_no_frame_is_said(known: KnownTypes) -> None:
    for body, told in ((b"\x00\x02xyz", "a sealed frame"), (b"\x00\x07", "a frame of an unknown version")):
        (seen,) = open_body("a.b", body, "", None, known)
        assert (seen.note, seen.body) == (told, body)
    (seen,) = open_body("a.b", PLAIN + b"\xff", "", None, known)
    assert "can't be parsed" in seen.note
    assert seen.as_json()["hex"] == "0001ff"


def test_bytes_that_are_not_of_their_type_are_said(known: KnownTypes) -> None:
    good, bad = open_body("a.b", frame("examples.climate.v1.Reading", b"", b"\xff"), "", None, known)
    assert (good.message, good.id) == ({}, "n1:1:5")
    assert bad.note.startswith("not of type examples.climate.v1.Reading")
    assert bad.id == "n1:1:6"
    assert bad.as_text().endswith("1 bytes) ff")


@pytest.mark.parametrize(
    ("subject", "body", "headers", "message"),
    [
        (f"r.ev.{READING}", Reading(room="x").SerializeToString(), None, {"room": "x"}),
        (f"r.to.hall.{READING}", b'{"room": "y"}', {"content-type": "application/json; charset=utf-8"}, {"room": "y"}),
        ("other.thing", b'{"a": [1, NaN]}', None, {"a": [1, "NaN"]}),
        ("other.thing", b"hello", None, "hello"),
        ("other.thing", b"", None, ""),
    ],
)
def test_foreign_messages_are_read(
    subject: str, body: bytes, headers: dict[str, str] | None, message: object, known: KnownTypes
) -> None:
    (seen,) = open_body(subject, body, "", headers, known)
    assert (seen.note, seen.message, seen.source) == ("", message, "")
    json.dumps(seen.as_json(), allow_nan=False)


def test_parts_to_other_clients_have_their_numbers(known: KnownTypes) -> None:
    said = [
        open_body("_INBOX.x", body, "", headers, known)[0]
        for body, headers in (
            (b'{"room": "x"}', {"Agentbus-Part": "1", "Content-Type": "application/json"}),
            (b"", {"Agentbus-Parts": "1"}),
            (b"", {"Agentbus-Parts": "0"}),
            (b"hello", {"Agentbus-Part": "one"}),
        )
    ]
    assert [seen.as_text() for seen in said] == [
        'part 1  {"room": "x"}',
        "end of the answer, parts: 1",
        "end of the answer, parts: 0",
        '"hello"',
    ]
    assert [said[1].as_json()["parts"], said[2].as_json()["parts"]] == [1, 0]


def test_answers_of_several_agents_in_one_frame_have_their_senders(known: KnownTypes) -> None:
    body = encode_frame(Frame("a.B", "n1", 1, 0, 5, 0, [b"", b""], [], [], [7, 8], sources=["anna", "bert"]))
    seen = open_body("r.in.n2.1", PLAIN + body, "", None, known)
    assert [(each.source, each.answers) for each in seen] == [("anna", 7), ("bert", 8)]


@pytest.mark.parametrize("name", ["Signs", "Credit", "Left", "Pace", "EpochSet", "Award"])
def test_the_types_of_agentbus_itself_are_known(name: str) -> None:
    known = KnownTypes()
    known.add_own()
    assert known.named(name) == f"agentbus.wire.v1.{name}"


@pytest.mark.parametrize(
    ("subject", "told"),
    [
        ("r.ev.a-b-C.x.y", "a.b.C"),
        ("r.log.a-b-C", "a.b.C"),
        ("r.to.hall.a-C", "a.C"),
        ("r.any.a-C", "a.C"),
        ("r.in.node.7", ""),
        ("$SRV.PING", ""),
        ("r.to.hall", ""),
        ("r", ""),
    ],
)
def test_the_type_that_a_subject_says(subject: str, told: str) -> None:
    assert type_in(subject) == told
