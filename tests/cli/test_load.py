"""``agentbus load``, run for real: who gets what, what came of it, and how it ends."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from agentbus import Agent, Backoff, Context, Node, Refused, on, rpc
from examples.climate.v1.climate_pb2 import Reading, TargetReply, TargetRequest
from harness.nats_server import NatsServer
from harness.waiting import until
from tests.cli.commands import Ended, agentbus, end, finish, line_with, running

TYPES = ("--import", "examples.climate.v1.climate_pb2")
FOREVER = ("--rate", "50", "--duration", "3600", "--timeout", "1")


class Echo(Agent):
    """Remembers the rooms that it was asked for."""

    def __init__(self) -> None:
        self.rooms: list[str] = []

    @rpc(Reading, Reading)
    async def louder(self, reading: Reading, ctx: Context) -> Reading:
        self.rooms.append(reading.room)
        return Reading(room=reading.room.upper())


class Refuser(Agent):
    @rpc(TargetRequest, TargetReply)
    async def refuse(self, request: TargetRequest, ctx: Context) -> TargetReply:
        raise Refused("not today")


class Speller(Agent):
    @rpc(Reading, Reading)
    async def spell(self, reading: Reading, ctx: Context) -> AsyncIterator[Reading]:
        for letter in reading.room:
            if letter == "!":
                raise Refused("no letter")
            yield Reading(room=letter)


class Ear(Agent):
    def __init__(self) -> None:
        self.rooms: list[str] = []

    @on(Reading, topic="house.kitchen")
    async def hear(self, reading: Reading, ctx: Context) -> None:
        if reading.room == "1!":
            raise Refused("no such room")
        self.rooms.append(reading.room)


class Clerk(Agent):
    def __init__(self) -> None:
        self.rooms: list[str] = []

    @on(Reading, topic="house.kitchen", durable="clerk")
    async def keep(self, reading: Reading, ctx: Context) -> None:
        self.rooms.append(reading.room)


class Fickle(Agent):
    """Hears durable events twice: one behavior fails at each first attempt, the other at every second room."""

    @on(Reading, durable="again", backoff=Backoff(first_s=1.0))
    async def again(self, reading: Reading, ctx: Context) -> None:
        if ctx.delivery.attempt == 1:
            raise Refused("not yet")

    @on(Reading, durable="picky", max_deliver=1)
    async def picky(self, reading: Reading, ctx: Context) -> None:
        if reading.room == "1":
            raise Refused("not this one")


class Local(Agent):
    @on(Reading, topic="to.{node}")
    async def hear(self, reading: Reading, ctx: Context) -> None: ...


@pytest.fixture
async def node(server: NatsServer, realm: str) -> AsyncIterator[Node]:
    agents = {"echo": Echo(), "refuser": Refuser(), "speller": Speller(), "ear": Ear()}
    async with Node(server.url, realm=realm, name="hall", agents=agents) as node:
        yield node


async def load(server: NatsServer, realm: str, *words: str, stdin: str = "") -> Ended:
    return await agentbus("load", "--url", server.url, "--realm", realm, *words, stdin=stdin)


async def found(server: NatsServer, realm: str, *words: str) -> dict[str, Any]:
    """The results of 40 messages in a second, unless the words say otherwise."""
    ended = await load(server, realm, "--json", "--rate", "40", "--duration", "1", *words)
    assert ended.status == 0, ended.err
    [told] = ended.objects
    return told


def rooms(node: Node, agent: str) -> list[str]:
    """What an agent was sent in the test; the request before it does not count."""
    heard = node.cells[agent].agent
    assert isinstance(heard, Echo | Ear | Clerk)
    return heard.rooms


# -- what is sent ------------------------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_requests_are_counted_with_the_nodes_that_answered(server: NatsServer, realm: str, node: Node) -> None:
    async with Node(server.url, realm=realm, name="annex", agents={"echo": Echo()}):
        told = await found(server, realm, "echo", "Reading", '{"room": "r{{number}}, {{ number % 2 }}"}')
    assert (told["sent"], told["answered"], told["errors"], told["open"]) == (40, 40, {}, 0)
    nodes = told["nodes"]
    assert set(nodes) == {"hall", "annex"}
    assert sum(each["answered"] for each in nodes.values()) == 40
    assert told["latency_ms"]["p50"] > 0
    assert {"r4, 0", "r5, 1"} <= {*rooms(node, "echo"), "r4, 0", "r5, 1"}


@pytest.mark.slow
@pytest.mark.usefixtures("node")
async def test_any_agent_may_answer(server: NatsServer, realm: str) -> None:
    told = await found(server, realm, "--any", "examples.climate.v1.Reading", "--pattern", "request")
    assert told["answered"] + sum(told["errors"].values()) == 40


@pytest.mark.slow
@pytest.mark.usefixtures("node")
async def test_parts_are_counted_and_timed(server: NatsServer, realm: str) -> None:
    told = await found(server, realm, "speller", "Reading", '{"room": "abc"}')
    assert (told["answered"], told["facts"]["parts"]) == (40, 120)
    assert told["nodes"] == {"hall": {"answered": 40, "errors": 0}}
    assert told["more_latencies_ms"]["whole answer, since it was due"]["max"] >= told["latency_ms"]["p50"]


@pytest.mark.slow
@pytest.mark.parametrize("words", [("--rate", "5"), ("--rate", "max", "--in-flight", "5", "--pattern", "parts")])
async def test_a_test_of_endless_answers_ends_with_their_latencies(
    server: NatsServer, realm: str, words: tuple[str, ...]
) -> None:
    class Ticker(Agent):
        @rpc(Reading, Reading)
        async def follow(self, reading: Reading, ctx: Context) -> AsyncIterator[Reading]:
            while True:
                yield reading
                await asyncio.sleep(0.05)

    async with Node(server.url, realm=realm, agents=[Ticker()]):
        told = await found(server, realm, "ticker", "Reading", "{}", "--timeout", "2", *words)
    assert (told["answered"], told["open"], told["facts"]["answers left open at the end"]) == (5, 0, 5)
    assert 0 < told["latency_ms"]["p50"] < 2000


@pytest.mark.slow
@pytest.mark.parametrize(
    ("agent", "words"),
    [("ear", ()), ("ear", ("--topic", "house.kitchen")), ("clerk", ())],
    ids=["by name", "topic", "durable"],
)
async def test_an_agent_that_hears_the_type_gets_events(
    server: NatsServer, realm: str, node: Node, agent: str, words: tuple[str, ...]
) -> None:
    if agent == "clerk":  # a server has room for the streams of a few realms
        await node.add(Clerk())
    told = await found(server, realm, agent, "Reading", '{"room": "{{number}}"}', *words)
    assert (told["answered"], told["facts"]["handled"]) == (40, 40)
    assert sorted(map(int, rooms(node, agent))) == list(range(40))


@pytest.mark.slow
@pytest.mark.usefixtures("node")
async def test_a_low_rate_is_that_of_the_whole_time(server: NatsServer, realm: str) -> None:
    told = await found(server, realm, "echo", "Reading", "--rate", "2")
    assert told["sent"] == 2
    assert told["seconds"] >= 1
    assert told["rate"] <= 2


@pytest.mark.slow
async def test_as_fast_as_possible_keeps_so_many_under_way(server: NatsServer, realm: str, node: Node) -> None:
    told = await found(server, realm, "echo", "Reading", "--rate", "max", "--in-flight", "3", "--duration", "300ms")
    assert told["asked"] == "as fast as possible, 3 under way"
    assert told["sent"] == told["answered"] == len(rooms(node, "echo")) - 1


# -- files as people save them -----------------------------------------------------------------------------------------

LINES = '{"room": "a"}\n{"room": "é"}\n'


@pytest.mark.slow
@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    "content",
    [
        LINES.encode(),
        LINES.encode("utf-8-sig"),
        LINES.replace("\n", "\r\n").encode() + b"\r\n  \r\n",
        LINES.replace('"', '""').replace("{", '"{').replace("}", '}"').encode("utf-8-sig"),
        b'[{"room": "a"},\n {"room": "\\u00e9"}]',
        '[\r\n {"room": "a", "celsius": {{number}}},\r\n {"room": "é",\r\n  "celsius": {{ number%9 }}}\r\n]'.encode(),
    ],
    ids=["lines", "byte order mark", "CRLF and empty lines", "cells of a spreadsheet", "an array", "numbers"],
)
async def test_messages_come_from_a_file(
    server: NatsServer, realm: str, node: Node, tmp_path: Path, content: bytes
) -> None:
    (tmp_path / "requests.jsonl").write_bytes(content)
    await found(server, realm, "echo", "Reading", "--data", str(tmp_path / "requests.jsonl"))
    assert rooms(node, "echo")[1:] == ["a", "é"] * 20


@pytest.mark.usefixtures("node")
@pytest.mark.parametrize(
    ("content", "told"),
    [
        (b'{"room": "a"}\n{"rom": "b"}\n', 'line 2: not of type examples.climate.v1.Reading: Message type "'),
        (b'{"room": "a"}\n{"room": "b"\n', "line 2: not JSON: Expecting ',' delimiter"),
        (b'{"room": "a"}\n{"room": "\xe9"}\n', "line 2: not UTF-8. Save the JSON as a text file in UTF-8"),
        (b'{"room": "{{nummer}}"}\n{"celsius": {{nummer}}}\n', "line 2: not JSON"),
        (b'[\n{"room": "a"},\n{"room" "b"}\n]', "line 3: not JSON: Expecting ':' delimiter (column 9)"),
        (b"\n\n", "has no message: write one JSON object a line"),
        (None, "No such file or directory"),
    ],
    ids=["misspelt", "not JSON", "another encoding", "a misspelt number", "a wrong array", "empty", "missing"],
)
async def test_a_wrong_file_is_refused_with_the_line(
    server: NatsServer, realm: str, tmp_path: Path, content: bytes | None, told: str
) -> None:
    if content is not None:
        (tmp_path / "requests.jsonl").write_bytes(content)
    ended = await load(server, realm, "echo", "Reading", "--data", str(tmp_path / "requests.jsonl"))
    assert (ended.status, ended.out, ended.err.count("\n")) == (2, "", 1)
    assert told in ended.err


# -- what can't begin --------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.usefixtures("node")
@pytest.mark.parametrize(
    ("words", "status", "told"),
    [
        (("nobody", "Reading"), 1, "error: NoResponders: no agent 'nobody' in realm"),
        (("nobody", "Reading", *TYPES), 1, "error: NoResponders: no"),
        (("ear", "TargetRequest"), 1, "answers nothing. There are subscribers for examples.climate.v1.Reading\n"),
        (("ear", "Readings"), 1, "There are subscribers for examples.climate.v1.Reading: did you mean 'Reading'?"),
        (
            ("ear", "Reading", "--pattern", "durable"),
            1,
            "subscribes to no durable events of type 'Reading'. There are subscribers",
        ),
        (("speller", "Reading", "--pattern", "request"), 2, "streams replies to 'Reading'. Use --pattern parts"),
        (
            ("ear", "Reading", "--topic", "garden"),
            2,
            "has no subscriber. The topics of examples.climate.v1.Reading are",
        ),
        (
            ("echo", "Reading", "--topic", "a"),
            1,
            "subscribes to no events of type 'Reading'. No agent there subscribes to events",
        ),
        (("echo", "Reading", "--topic", "a", "--pattern", "request"), 2, "--topic is for events: leave it out"),
        (
            ("echo", "Reading", '{"room": "{{number+1}}"}'),
            2,
            "{{number+1}} is not a valid placeholder. Write {{number}}",
        ),
        (("echo", "Reading", '{"room": "{{ number%0 }}"}'), 2, "{{ number%0 }} is not a valid placeholder"),
        (
            ("echo", "Reading", "--find", "p99=5s", "--rate", "10..20"),
            2,
            "--find starts at one rate, not a ramp. Write --rate 10",
        ),
        (("echo", "Reading", '{"rom": "a"}'), 2, 'has no field named "rom"'),
        (("echo", "Reading", "--rate", "fast"), 2, "Write messages per second"),
        (("echo", "Reading", "--find", "p99>50ms"), 2, "as p99=50ms"),
        (("echo", "Reading", "--fail-if", "p99=50ms"), 2, "Write p99>50ms"),
        (("echo", "Reading", "--plot", "no/such/folder.html"), 2, "there is no such folder"),
        (("echo", "Reading", "--plot", "tests"), 2, "is a folder. Give a file name, such as 'tests/load.html'"),
        (("echo", "Reading", "{}", "--data", "x"), 2, "leave the JSON out"),
        (("echo",), 2, "arguments. Write agentbus load AGENT TYPE [JSON]"),
        (("echo", "Reading", "--url", "memory://"), 2, "memory:// works only within one process"),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, tuple) else None,
)
async def test_what_keeps_a_test_from_its_begin_is_told_at_once(
    server: NatsServer, realm: str, words: tuple[str, ...], status: int, told: str
) -> None:
    ended = await load(server, realm, *words)
    assert (ended.status, ended.out, ended.err.count("\n")) == (status, "", 1), ended.err
    assert told in ended.err


@pytest.mark.parametrize(
    ("text", "told"), [("5 minutes", "Write seconds, such as 30, or add a unit"), ("25h", "a day at most")]
)
async def test_a_duration_has_a_unit_that_is_known(server: NatsServer, realm: str, text: str, told: str) -> None:
    ended = await load(server, realm, "echo", "Reading", "--duration", text)
    assert (ended.status, ended.out) == (2, "")
    assert told in ended.err


@pytest.mark.slow
async def test_other_text_between_braces_is_text(server: NatsServer, realm: str, node: Node) -> None:
    words = ("--rate", "40", "--duration", "0.5", "echo", "Reading")
    ended = await load(server, realm, *words, '{"room": "{{number%1}} {{nummer}}, {{number of guests}}"}')
    assert set(rooms(node, "echo")) == {"0 {{nummer}}, {{number of guests}}"}
    hint = "is sent as text. For the message's number, write {{number}} or {{number%100}}"
    assert ended.err.startswith(f"{{{{nummer}}}} (and 1 more) {hint}\n")


@pytest.mark.slow
async def test_a_misspelt_number_is_named_as_the_file_has_it(server: NatsServer, realm: str, node: Node) -> None:
    words = ("--rate", "40", "--duration", "0.5", "echo", "Reading", "--data", "-")
    ended = await load(server, realm, *words, stdin='[{"room": "{{número}}"}, {"room": "{{número}}"}]')
    assert set(rooms(node, "echo")) == {"{{número}}"}
    assert ended.err.startswith("{{número}} is sent as text. ")
    right = await load(server, realm, *words, stdin='[{"room": "{{number}}"}]')
    assert "as text" not in right.err


# -- what happens meanwhile --------------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_ctrl_c_sends_no_more_and_prints_the_results(server: NatsServer, realm: str, node: Node) -> None:
    async with running("load", "--url", server.url, "--realm", realm, *FOREVER, "echo", "Reading") as process:
        assert "succeeded" in await line_with(process.stderr, "sent")
        ended = await end(process, signal.SIGINT)
    sent = len(rooms(node, "echo"))
    assert ended.status == 130
    assert "since it was due" in ended.out
    assert "stopped early" in ended.out
    await node.transport.flush()
    assert len(rooms(node, "echo")) == sent


@pytest.mark.slow
@pytest.mark.usefixtures("node")
async def test_ctrl_c_counts_what_was_sent_as_fast_as_possible(server: NatsServer, realm: str) -> None:
    words = ("--url", server.url, "--realm", realm, "--json", *FOREVER, "--rate", "max", "echo", "Reading")
    async with running("load", *words) as process:
        await line_with(process.stderr, "sent")
        ended = await end(process, signal.SIGINT)
    [told] = ended.objects
    assert told["due"] == told["sent"] > 0


@pytest.mark.slow
@pytest.mark.usefixtures("node")
async def test_ctrl_c_in_the_first_test_of_a_search_leaves_no_rate(server: NatsServer, realm: str) -> None:
    words = ("--url", server.url, "--realm", realm, *FOREVER, "--find", "p50=9s", "echo", "Reading")
    async with running("load", *words) as process:
        await line_with(process.stderr, "test: 50/s, for 3,600.0 s")
        await line_with(process.stderr, "sent")
        ended = await end(process, signal.SIGINT)
    assert ended.status == 130
    assert "since it was due" in ended.out
    assert "stopped early: no rate had met the limit yet." in ended.out


@pytest.mark.slow
async def test_an_agent_that_dies_is_counted_by_the_error(server: NatsServer, realm: str) -> None:
    words = ("--url", server.url, "--realm", realm, "--json", *FOREVER, "echo", "Reading")
    async with (
        Node(server.url, realm=realm, agents={"echo": Echo()}, drain_s=0.1) as node,
        running("load", *words) as process,
    ):
        await line_with(process.stderr, "failed 0/s")
        await node.stop()
        await line_with(process.stderr, "succeeded 0/s")
        ended = await end(process, signal.SIGINT)
    [told] = ended.objects
    assert told["answered"] > 0
    assert told["errors"]["NoResponders"] > 0
    assert told["limit"]["who"] == "agents"


@pytest.mark.slow
async def test_events_for_an_agent_that_dies_are_errors(server: NatsServer, realm: str) -> None:
    words = ("--url", server.url, "--realm", realm, "--json", "--rate", "50", "--duration", "2", "--timeout", "0.2")
    ear = Ear()
    async with (
        Node(server.url, realm=realm, name="hall", agents={"ear": ear}, drain_s=0.1) as node,
        running("load", *words, "--fail-if", "errors>1%", "ear", "Reading") as process,
    ):
        await until(lambda: ear.rooms)
        process.send_signal(signal.SIGSTOP)  # so that the agent is gone before the end, however slow the machine is
        await node.stop()
        ended = await end(process, signal.SIGCONT)
    [told] = ended.objects
    assert (ended.status, told["failed"], told["limit"]["who"]) == (1, ["errors>1%"], "agents")
    assert told["errors"] == {"NotHandled": told["sent"] - told["answered"]}
    assert told["answered"] <= len(ear.rooms)


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("kind", [Echo, Ear])
async def test_a_search_ends_when_its_agents_are_gone(server: NatsServer, realm: str, kind: type[Echo | Ear]) -> None:
    words = ("--url", server.url, "--realm", realm, "--rate", "200", "--duration", "1", "--timeout", "1")
    async with (
        Node(server.url, realm=realm, agents={"agent": kind()}, drain_s=0.1) as node,
        running("load", *words, "--find", "p50=9s", "agent", "Reading") as process,
    ):
        await line_with(process.stderr, "p50=9s holds")
        await node.stop()
        ended = await finish(process)
    assert ended.status == 1
    assert "The search has ended because the agents or the broker are gone" in ended.out


@pytest.mark.slow
async def test_a_test_outlasts_a_restart_of_the_broker(tmp_path: Path, realm: str) -> None:
    server = NatsServer(tmp_path).start()
    try:
        async with Node(server.url, realm=realm, agents={"echo": Echo()}):
            words = ("--url", server.url, "--realm", realm, "--json", *FOREVER, "echo", "Reading")
            async with running("load", *words) as process:
                await line_with(process.stderr, "failed 0/s")
                await asyncio.to_thread(server.stop, kill=True)
                await line_with(process.stderr, "succeeded 0/s")
                await asyncio.to_thread(server.start)
                await line_with(process.stderr, "failed 0/s")
                ended = await end(process, signal.SIGINT)
    finally:
        server.stop(kill=True)
    [told] = ended.objects
    assert told["errors"]["NotConnected"] > 0
    assert told["limit"]["who"] in ("server", "agents")  # these get at once what has waited for the broker


@pytest.mark.slow
@pytest.mark.parametrize(
    ("agent", "measured"), [("echo", "the reply has arrived"), ("ear", "the broker has the event")]
)
async def test_a_broker_that_is_gone_for_good_takes_no_results_along(
    tmp_path: Path, realm: str, agent: str, measured: str
) -> None:
    server = NatsServer(tmp_path).start()
    try:
        async with Node(server.url, realm=realm, agents={"echo": Echo(), "ear": Ear()}):
            words = ("--url", server.url, "--realm", realm, *FOREVER, agent, "Reading")
            async with running("load", *words) as process:
                await line_with(process.stderr, "failed 0/s")
                await asyncio.to_thread(server.stop, kill=True)
                await line_with(process.stderr, "succeeded 0/s")
                ended = await end(process, signal.SIGINT)
    finally:
        server.stop(kill=True)
    assert ended.status == 130
    assert f"latencies end when {measured}" in ended.out
    assert " NotConnected: " in ended.out
    assert "closed: closed" not in ended.err


# -- what it is held to ------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.usefixtures("node")
async def test_a_condition_sets_the_exit_status(server: NatsServer, realm: str, tmp_path: Path) -> None:
    page = tmp_path / "load.html"
    words = ("--rate", "40", "--duration", "1", "echo", "Reading", "--plot", str(page))
    good = await load(server, realm, *words, "--fail-if", "errors>0", "--fail-if", "p99>60s")
    bad = await load(server, realm, *words, "--fail-if", "max>0.001ms")
    assert (good.status, bad.status) == (0, 1)
    assert "failed: max>0.001ms: max is " in bad.out
    assert "The schedule was kept" not in bad.out
    assert "Latency over time" in page.read_text()
    assert "the broker&#x27;s round trip took" in page.read_text(), "the verdict"
    assert page.read_text().count("<polyline") == 4


@pytest.mark.slow
@pytest.mark.usefixtures("node")
async def test_answers_that_are_all_errors_are_no_success(server: NatsServer, realm: str) -> None:
    ended = await load(server, realm, "--rate", "20", "--duration", "0.5", "refuser", "TargetRequest")
    assert ended.status == 1
    assert "10 Refused: not today" in ended.out


@pytest.mark.slow
@pytest.mark.usefixtures("node")
async def test_events_whose_handlers_fail_are_errors(server: NatsServer, realm: str) -> None:
    words = ("--json", "--rate", "40", "--duration", "1", "--fail-if", "errors>1%")
    ended = await load(server, realm, *words, "ear", "Reading", '{"room": "{{number%4}}!"}')
    [told] = ended.objects
    assert (ended.status, told["answered"], told["errors"]) == (1, 30, {"NotHandled": 10})


@pytest.mark.slow
async def test_a_durable_event_succeeds_when_each_consumer_has_handled_it(tmp_path: Path, realm: str) -> None:
    server = NatsServer(tmp_path).start()
    try:
        async with Node(server.url, realm=realm, agents=[Fickle()]):
            told = await found(server, realm, "fickle", "Reading", '{"room": "{{number%4}}"}', "--timeout", "60")
    finally:
        server.stop(kill=True)
    assert (told["answered"], told["errors"]) == (30, {"NotHandled": 10})


@pytest.mark.slow
async def test_agents_that_do_not_get_the_events_are_not_counted(server: NatsServer, realm: str) -> None:
    async with (
        Node(server.url, realm=realm, name="hall", agents=[Local()]),
        Node(server.url, realm=realm, name="annex", agents=[Local()]),
        Node(server.url, realm=f"{realm}-other", name="hall", agents=[Local()]),
    ):
        told = await found(server, realm, "local", "Reading", "--topic", "to.hall")
    assert (told["errors"], told["nodes"]) == ({}, {"hall, local.hear": {"answered": 40, "errors": 0}})


@pytest.mark.slow
@pytest.mark.usefixtures("node")
async def test_answers_that_break_off_have_parts_but_no_latencies(server: NatsServer, realm: str) -> None:
    ended = await load(server, realm, "--rate", "20", "--duration", "1", "speller", "Reading", '{"room": "abc!"}')
    lines = ended.out.splitlines()
    assert lines[1].split()[-7:] == ["-"] * 6 + ["0"]
    assert "parts: 60" in lines
    [rate] = (line.removeprefix("parts a second: ") for line in lines if line.startswith("parts a second: "))
    assert 0 < float(rate) < 70


@pytest.mark.extended
@pytest.mark.usefixtures("node")
async def test_a_search_finds_a_rate_and_what_the_limit_was(server: NatsServer, realm: str) -> None:
    words = ("--find", "p50=2s", "--rate", "500", "--duration", "0.1", "echo", "Reading", "--json")
    ended = await load(server, realm, *words)
    assert ended.status == 0, ended.err
    told = ended.objects[0]["found"]
    assert told["rate"] > 0
    assert told["limited_by"] in ("generator", "agents")


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.usefixtures("node")
@pytest.mark.parametrize(
    ("words", "told"),
    [
        (("refuser", "TargetRequest", "--find", "p50=2s"), "nothing was answered without an error"),
        (("refuser", "TargetRequest", "--find", "p50=2s", "--rate", "50"), "holds at no rate: a message fails even if"),
        (("echo", "Reading", "--find", "p50=0.001ms"), "p50=0.001ms holds at no rate: a message takes "),
    ],
    ids=["only errors", "only errors at a rate", "too strict"],
)
async def test_a_search_without_a_result_says_why(
    server: NatsServer, realm: str, words: tuple[str, ...], told: str
) -> None:
    ended = await load(server, realm, *words, "--duration", "0.1")
    assert ended.status == 1
    assert told in ended.out
    rates = {line for line in ended.err.splitlines() if line.startswith("test: ") and "/s" in line}
    assert len(rates) <= 1  # lower ones would not help
