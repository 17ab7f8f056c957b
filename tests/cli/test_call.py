"""``agentbus call``: a request in JSON, with types and without; errors by their type."""

from __future__ import annotations

import asyncio
import json
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from agentbus import Agent, Context, Node, Refused, rpc
from agentbus._inspection import _queries as link_module
from agentbus._inspection._queries import CommandConnection
from agentbus.errors import DeadlineExceeded
from agentbus.transports import open_transport
from agentbus.transports._interface import Headers
from examples.climate.v1.climate_pb2 import Reading, TargetReply, TargetRequest
from harness.nats_server import NatsServer
from harness.waiting import until
from tests.cli.commands import ROOT, Ended, agentbus, end, finish, line, running
from tests.cli.world import Echo, Thermostat
from tests.virtual_loop import run_virtually
from tests.wire import wire

TYPE = "examples.climate.v1.TargetRequest"
TYPES = ("--import", "examples.climate.v1.climate_pb2")


class Sleeper(Agent):
    @rpc(TargetRequest, TargetReply)
    async def sleep(self, request: TargetRequest, ctx: Context) -> TargetReply:
        await asyncio.Event().wait()
        return TargetReply()


class Patient(Agent):
    """Answers never, and knows whether somebody still waits for that."""

    def __init__(self) -> None:
        self.begun = asyncio.Event()
        self.ended = asyncio.Event()

    @rpc(TargetRequest, TargetReply)
    async def wait(self, request: TargetRequest, ctx: Context) -> TargetReply:
        self.begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            self.ended.set()
        return TargetReply()


class Forecaster(Agent):
    """Says as many readings as it is asked for. The room says how it goes on."""

    def __init__(self) -> None:
        self.more = asyncio.Event()
        self.ended = asyncio.Event()

    @rpc(Reading, TargetReply)
    async def tell(self, wanted: Reading, ctx: Context) -> AsyncIterator[TargetReply]:
        try:
            for number in range(int(wanted.celsius)):
                yield TargetReply(celsius=number + 1)
            if wanted.room == "closed":
                raise Refused("no more today")
            if wanted.room == "endless":
                await self.more.wait()
                while True:
                    yield TargetReply()
        finally:
            self.ended.set()


@pytest.fixture
async def node(server: NatsServer, realm: str) -> AsyncIterator[Node]:
    agents = {
        "hall": Thermostat(21.5),
        "refuser": Thermostat(13),
        "breaker": Thermostat(0),
        "echo": Echo(),
        "slow": Sleeper(),
    }
    async with Node(server.url, realm=realm, agents=agents, drain_s=0.1) as node:
        yield node


async def call(server: NatsServer, realm: str, *words: str, stdin: str = "") -> Ended:
    return await agentbus("call", "--url", server.url, "--realm", realm, *words, stdin=stdin)


@pytest.mark.usefixtures("node")
@pytest.mark.parametrize(
    "words",
    [
        ("hall", TYPE, "{}"),
        ("hall", "TargetRequest"),
        ("hall", "tell_target"),
        ("hall", "TargetRequest", "{}", *TYPES),
        ("hall", "TargetRequest", "{}", "--proto", str(ROOT / "protos")),
    ],
    ids=["full name", "short name", "behavior", "import", "proto"],
)
async def test_a_type_is_found_whatever_is_known_of_it(server: NatsServer, realm: str, words: tuple[str, ...]) -> None:
    ended = await call(server, realm, *words)
    assert (ended.status, ended.out, ended.err) == (0, '{"celsius": 21.5}\n', "")


@pytest.mark.usefixtures("node")
async def test_values_travel(server: NatsServer, realm: str) -> None:
    given = json.dumps({"room": "hall", "celsius": 1.5})
    for words, stdin in ((("echo", "Reading", given), ""), (("echo", "Reading", "-"), given)):
        ended = await call(server, realm, *words, "--json", stdin=stdin)
        assert ended.objects == [{"room": "HALL", "celsius": 2.5}]


@pytest.mark.slow
@pytest.mark.usefixtures("node")
async def test_any_agent_that_answers(server: NatsServer, realm: str) -> None:
    ended = await call(server, realm, "--any", "examples.climate.v1.Reading", '{"room": "x"}')
    assert ended.out == '{"room": "X", "celsius": 1.0}\n'
    assert (await call(server, realm, "--any", "louder", "--json")).objects == [{"celsius": 1.0}]


@pytest.mark.usefixtures("node")
async def test_a_descriptor_set_is_enough(server: NatsServer, realm: str, tmp_path: Path) -> None:
    descriptors = tmp_path / "climate.bin"
    protoc = Path(sys.executable).with_name("protoc")
    compile_words = ["-I", "protos", "-o", str(descriptors), "examples/climate/v1/climate.proto"]
    await asyncio.to_thread(subprocess.run, [protoc, *compile_words], cwd=ROOT, check=True)
    known = ("--descriptors", str(descriptors))
    assert (await call(server, realm, "hall", "TargetRequest", "{}", *known)).out == '{"celsius": 21.5}\n'
    ended = await call(server, realm, "echo", "Reading", '{"rom": "hall"}', *known)
    assert ended.status == 2
    assert 'examples.climate.v1.Reading" has no field named "rom"' in ended.err


@pytest.mark.slow
@pytest.mark.usefixtures("node")
@pytest.mark.parametrize(
    ("words", "status", "told"),
    [
        (("refuser", "TargetRequest"), 1, "error: Refused: not on the 13th\n"),
        (("breaker", "TargetRequest"), 1, "error: HandlerFailed: ValueError: absolute zero, or \\x1b[31mso\n"),
        (("slow", "TargetRequest", "--timeout", "1"), 1, "error: DeadlineExceeded: no answer on "),
        (("hut", "TargetRequest"), 1, "error: NoResponders: no agent 'hut' in realm"),
        (("hut", TYPE), 1, "error: NoResponders: there is no subscriber on "),
        (("hall", "Reading"), 1, f"error: AgentNotFound: no type 'Reading': agent 'hall' answers {TYPE}\n"),
        (("--any", "Alarm"), 1, "error: AgentNotFound: no type 'Alarm': the agents of realm "),
        (("a b", "TargetRequest"), 1, "error: SubjectError: agent 'a b' is not allowed"),
        (("hall", "Target Request"), 1, "error: AgentNotFound: no type 'Target Request'"),
        (("hall", "TargetRequest", "{"), 2, "error: not JSON: "),
        (("hall", "TargetRequest", "[" * 100_000), 2, "error: the JSON is nested too deeply"),
        (("hall", "TargetRequest", '{"a": 1}', *TYPES), 2, f"error: not of type {TYPE}: "),
        (("hall", "TargetRequest", "[]"), 2, f"error: not of type {TYPE}: a message must be a JSON object: write "),
        (("hall",), 2, "error: wrong number of arguments. Write agentbus call AGENT TYPE [JSON]"),
        (("--any", "a", "b", "c"), 2, "error: wrong number of arguments. Write agentbus call --any TYPE [JSON]"),
        (("hall", "TargetRequest", "--import", "no_such"), 1, "error: AgentNotFound: no module 'no_such'"),
        (("hall", "TargetRequest", "--descriptors", "no_such"), 1, "error: AgentNotFound: no descriptor set 'no_such'"),
        (
            ("hall", "TargetRequest", "--descriptors", "LICENSE"),
            1,
            "error: ConfigurationError: 'LICENSE' is not a descriptor",
        ),
        (("hall", "TargetRequest", "--proto", "tests/cli"), 1, "error: AgentNotFound: no .proto files in 'tests/cli'"),
    ],
    ids=lambda value: " ".join(value)[:60] if isinstance(value, tuple) else None,
)
async def test_what_is_wrong_is_named_on_one_line(
    server: NatsServer, realm: str, words: tuple[str, ...], status: int, told: str
) -> None:
    ended = await call(server, realm, *words)
    assert (ended.status, ended.out) == (status, "")
    assert ended.err.startswith(told)
    assert ended.err.count("\n") == 1


# -- answers in parts --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("wanted", "status", "told"),
    [
        ('{"celsius": 3}', 0, ""),
        ('{"celsius": 3, "room": "closed"}', 1, "error: Refused: no more today\n"),
    ],
    ids=["whole", "an error halfway"],
)
async def test_the_parts_of_an_answer_are_printed(
    server: NatsServer, realm: str, wanted: str, status: int, told: str
) -> None:
    async with Node(server.url, realm=realm, agents=[Forecaster()]):
        ended = await call(server, realm, "forecaster", "tell", wanted)
    assert (ended.status, ended.err) == (status, told)
    assert ended.out == '{"celsius": 1.0}\n{"celsius": 2.0}\n{"celsius": 3.0}\n'


async def test_an_answer_may_have_no_parts(server: NatsServer, realm: str) -> None:
    async with Node(server.url, realm=realm, agents=[Forecaster()]):
        ended = await call(server, realm, "forecaster", "Reading", "--json")
    assert (ended.status, ended.out, ended.err) == (0, "", "")


async def test_a_part_is_printed_when_it_comes_and_ctrl_c_ends_the_work(server: NatsServer, realm: str) -> None:
    forecaster = Forecaster()
    words = ("--url", server.url, "--realm", realm, "--timeout", "60")
    async with Node(server.url, realm=realm, agents=[forecaster]):
        async with running("call", *words, "forecaster", "tell", '{"celsius": 2, "room": "endless"}') as process:
            assert [await line(process.stdout) for _ in range(2)] == ['{"celsius": 1.0}\n', '{"celsius": 2.0}\n']
            ended = await end(process, signal.SIGINT)
        assert (ended.status, ended.out, ended.err) == (130, "", "")
        forecaster.more.set()
        async with asyncio.timeout(60):
            await forecaster.ended.wait()


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("whom", [("patient", "TargetRequest"), ("--any", "TargetRequest")], ids=["one", "any"])
@pytest.mark.parametrize("interrupted", [True, False], ids=["ctrl-c", "timeout"])
async def test_the_agent_stops_its_work_when_the_command_ends(
    server: NatsServer, realm: str, whom: tuple[str, str], interrupted: bool
) -> None:
    patient = Patient()
    words = ("--url", server.url, "--realm", realm, "--timeout", "60" if interrupted else "1")
    async with Node(server.url, realm=realm, agents=[patient]), running("call", *words, *whom) as process:
        async with asyncio.timeout(60):
            await patient.begun.wait()
            ended = await (end(process, signal.SIGINT) if interrupted else finish(process))
            await patient.ended.wait()
    assert (ended.status, ended.out) == (130 if interrupted else 1, "")


@pytest.mark.slow
async def test_an_answer_that_does_not_end_is_an_error(server: NatsServer, realm: str) -> None:
    async with Node(server.url, realm=realm, agents=[Forecaster()], drain_s=0.1):
        wanted = '{"celsius": 1, "room": "endless"}'
        ended = await call(server, realm, "forecaster", "tell", wanted, "--timeout", "1")
    assert (ended.status, ended.out) == (1, '{"celsius": 1.0}\n')
    assert ended.err.startswith("error: DeadlineExceeded: the answer has not ended, and nothing more came for 1 s. ")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("headers", "printed", "told"),
    [
        ([{"Agentbus-Part": "1"}, {"Agentbus-Part": "3"}], 1, "part 3 came after part 1"),
        ([{"Agentbus-Part": "2"}], 0, "part 2 came after part 0"),
        ([{"Agentbus-Part": "1"}, {"agentbus-parts": "4"}], 1, "the end of 4 parts came after part 1"),
    ],
    ids=["in the middle", "the first", "the last"],
)
async def test_an_answer_that_lacks_a_part_is_an_error(
    server: NatsServer, realm: str, headers: list[Headers], printed: int, told: str
) -> None:
    def answer(_subject: str, _body: bytes, reply: str, _headers: Headers | None) -> None:
        for each in headers:
            page.transport.send(reply, b"{}", "", each)

    async with wire(server.url) as page:
        page.transport.subscribe(f"{realm}.to.tape.a-B", answer)
        await page.flush()
        ended = await call(server, realm, "tape", "a.B")
    assert (ended.status, ended.out) == (1, "{}\n" * printed)
    remedy = "Send the request again only if it is safe to run twice"
    assert ended.err == f"error: DeadlineExceeded: parts are missing: {told}. {remedy}\n"


def test_a_long_answer_is_not_cut_off_while_it_goes_on() -> None:
    async def scenario() -> None:
        async with wire("memory://hall") as asker, wire("memory://hall") as teller:
            link = CommandConnection(asker.transport, "asker", "default")
            asked = teller.hear("a.b")
            answers = link.answers("a.b", b"", None, idle_s=5.0)
            coming = asyncio.ensure_future(anext(answers))
            await until(lambda: asked)
            for number in range(20):
                await asyncio.sleep(4.9)
                teller.transport.send(asked[0].reply, b"%d" % number)
                assert (await coming)[0] == b"%d" % number
                coming = asyncio.ensure_future(anext(answers))
            with pytest.raises(DeadlineExceeded, match="nothing more came for 5 s"):
                await coming

    run_virtually(scenario())


async def test_an_answer_that_nobody_reads_in_time_is_cut_off_with_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(link_module, "MAX_BYTES", 10)
    async with wire("memory://hall") as asker, wire("memory://hall") as teller:
        asked = teller.hear("a.b")
        answers = CommandConnection(asker.transport, "asker", "default").answers("a.b", b"", None, idle_s=60.0)
        coming = asyncio.ensure_future(anext(answers))
        await until(lambda: asked)
        for _ in range(5):
            teller.transport.send(asked[0].reply, b"1234")
        await teller.flush()
        await coming
        with pytest.raises(DeadlineExceeded, match="faster than they could be printed"):
            assert [body async for body, _ in answers] == [b"1234"] * 2


# -- who is asked ------------------------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_a_realm_that_is_wrong_is_told_from_an_agent_that_is(server: NatsServer, realm: str, node: Node) -> None:
    ended = await call(server, f"{realm}b", "hall", "TargetRequest")
    assert f"no agent 'hall' in realm '{realm}b': there is no other agent; one is in realm {realm}\n" in ended.err
    ended = await call(server, f"{realm}b", "hut", "TargetRequest")
    assert "there is no other agent: start it with `agentbus run`, or check --url and --realm\n" in ended.err
    ended = await call(server, f"{realm}b", "--any", "TargetRequest")
    assert f"no agent is running in realm '{realm}b'. Check --realm.\n" in ended.err


@pytest.mark.slow
async def test_a_service_of_another_framework_is_asked_on_its_own_subject(server: NatsServer, realm: str) -> None:
    transport = open_transport(server.url, name="foreign")
    await transport.connect()
    endpoints = [{"name": name, "subject": f"{realm}x.{name}"} for name in ("pay", "raw", "fail")]
    told = json.dumps({"name": "billing", "id": realm, "version": "1.0.0", "endpoints": endpoints}).encode()
    transport.subscribe("$SRV.INFO.billing", lambda _s, _b, reply, _h: transport.send(reply, told))

    def answer(subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        assert headers
        assert headers["Content-Type"] == "application/json"
        match subject.rpartition(".")[2]:
            case "pay":
                transport.send(reply, json.dumps({"paid": json.loads(body)["amount"]}).encode())
            case "raw":
                transport.send(reply, b"\xff\x00")
            case _:
                transport.send(reply, b"", "", {"Nats-Service-Error": "no money", "Nats-Service-Error-Code": "402"})

    transport.subscribe(f"{realm}x.*", answer)
    await transport.flush()
    try:
        paid = await call(server, realm, "billing", "pay", '{"amount": 3}')
        raw = await call(server, realm, "billing", "raw")
        failed = await call(server, realm, "billing", "fail")
    finally:
        await transport.close()
    assert paid.out == '{"paid": 3}\n'
    assert raw.out == '{"bytes": "ff00"}\n'
    assert (failed.status, failed.err) == (1, "error: HandlerFailed: service error 402: no money\n")


async def test_a_wrong_password_is_named_and_none_is_shown(tmp_path: Path) -> None:
    guarded = NatsServer(tmp_path, extra="authorization { user: me, password: topsecret }", jetstream=False).start()
    try:
        wrong = await agentbus("ps", "--url", f"nats://me:wrongword@{guarded.where}")
        right = await agentbus("ps", "--url", f"nats://me:topsecret@{guarded.where}", "--timeout", "0.3")
    finally:
        guarded.stop(kill=True)
    assert wrong.status == 1
    assert wrong.err.startswith("error: Unauthorized: ")
    assert "check user and password" in wrong.err
    assert right.status == 0
    assert "wrongword" not in wrong.err
    assert "topsecret" not in right.err + right.out


@pytest.mark.parametrize("url", ["http://me:topsecret@here", "me:topsecret@here"])
async def test_an_unknown_scheme_shows_no_password(url: str) -> None:
    ended = await agentbus("ps", "--url", url)
    assert ended.status == 1
    assert ended.err.startswith("error: UnknownScheme: ")
    assert "Use one of memory://, embedded://, nats://, tls://" in ended.err
    assert "topsecret" not in ended.err
