"""What programs without agentbus send and get: JSON, their time limits, answers in parts, their events, and answers of
their agents."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import nats
import pytest
from google.protobuf.wrappers_pb2 import StringValue
from nats.aio.client import Client
from nats.aio.msg import Msg

from agentbus import Agent, Backoff, Context, Node, Refused, Supervision, on, rpc
from agentbus.errors import Busy, SchemaMismatch
from agentbus.observability._counters import Counters
from agentbus.transports._interface import Headers
from examples.climate.v1.climate_pb2 import Reading, TargetReply
from harness.nats_server import NatsServer
from harness.waiting import until

from ..virtual_loop import run_virtually
from ..wire import Wire, framed, wire

JSON = {"Content-Type": "application/json"}
ASK = "default.to.boiler.examples-climate-v1-Reading"
EVENT = "default.ev.examples-climate-v1-Reading"
STORED = "default.log.examples-climate-v1-Reading"
MISSPELT = b'{"room": "hall", "celcius": 21}'


class Boiler(Agent):
    def __init__(self) -> None:
        self.heard: list[float] = []

    @rpc(Reading, TargetReply)
    async def heat(self, wanted: Reading, ctx: Context) -> TargetReply:
        self.heard.append(wanted.celsius)
        return TargetReply(celsius=wanted.celsius)


class Listener(Boiler):
    @on(Reading)
    async def hear(self, reading: Reading, ctx: Context) -> None:
        self.heard.append(reading.celsius)

    @on(Reading, durable="boiler")
    async def keep(self, reading: Reading, ctx: Context) -> None:
        self.heard.append(reading.celsius)


def counts(node: Node, behavior: str) -> Counters:
    return node.agent_statistics("listener").behaviors[behavior]


async def test_a_request_with_a_misspelt_field_is_refused_in_json_with_both_names(url: str) -> None:
    boiler = Boiler()
    async with Node(url, agents=[boiler]), wire(url) as page:
        refused = await page.ask(ASK, MISSPELT, JSON)
        assert refused.headers["Nats-Service-Error-Code"] == "400"
        assert "'celcius': did you mean 'celsius'?" in refused.headers["Nats-Service-Error"]
        assert b"celcius" in refused.body
        answered = await page.ask(ASK, b'{"room": "hall", "celsius": 21, "later": 1}', JSON)
        assert answered.body == b'{"celsius": 21.0}'
        assert boiler.heard == [21.0]


async def test_an_event_with_a_misspelt_field_is_counted_as_malformed(url: str) -> None:
    boiler = Listener()
    async with Node(url, agents=[boiler]) as node, wire(url) as page:
        page.transport.send(EVENT, MISSPELT, "", JSON)
        page.transport.send(EVENT, b'{"celsius": 22}', "", JSON)
        await until(lambda: counts(node, "hear").handled)
        counters = counts(node, "hear")
        assert (counters.received, counters.malformed, counters.handled) == (2, 1, 1)
        assert boiler.heard == [22.0]


async def test_a_durable_event_with_a_misspelt_field_becomes_a_dead_letter(url: str) -> None:
    boiler = Listener()
    async with Node(url, agents=[boiler]) as node, wire(url) as page:
        await page.transport.store(STORED, MISSPELT, message_id="one", headers=JSON)
        await until(lambda: counts(node, "keep").dead_lettered)
        [letter] = await node.dead_letters.ls()
        assert "'celcius': did you mean 'celsius'?" in letter.reason
        assert (letter.body, letter.headers["Content-Type"]) == (MISSPELT, "application/json")
        assert counts(node, "keep").malformed == 1
        assert boiler.heard == []


# -- time limits -------------------------------------------------------------------------------------------------------


class Office(Agent):
    """Answers at once, or never."""

    def __init__(self) -> None:
        self.ended: list[str] = []
        self.left_s: list[float | None] = []

    @rpc(StringValue, StringValue)
    async def report(self, what: StringValue, ctx: Context) -> StringValue:
        self.left_s.append(ctx.deadline_s)
        if what.value == "year":
            try:
                await asyncio.Event().wait()
            finally:
                self.ended.append(what.value)
        return what


REPORT = "default.to.office.google-protobuf-StringValue"


async def test_a_request_ends_at_the_time_limit_of_its_client(url: str) -> None:
    async with Node(url, agents=[Office()]) as node, wire(url) as page:
        late = await page.ask(REPORT, b'"year"', {**JSON, "agentbus-timeout-ms": "50"})
        assert late.headers["Nats-Service-Error-Code"] == "504"
        assert late.headers["Agentbus-Error"] == "DeadlineExceeded"
        assert node.agent_statistics("office").behaviors["report"].expired == 1
        assert (await page.ask(REPORT, b'"day"', JSON)).body == b'"day"'


def test_the_work_ends_when_its_client_stops_waiting() -> None:
    office = Office()

    async def scenario() -> None:
        async with Node("memory://hall", agents=[office]), wire("memory://hall") as page:
            await page.ask(REPORT, b'"year"', {**JSON, "Agentbus-Timeout-Ms": "500"})
            assert office.ended == ["year"]
            assert asyncio.get_running_loop().time() == pytest.approx(0.5, abs=0.01)
            await page.ask(REPORT, b'"day"', JSON)
            assert office.left_s == [pytest.approx(0.5, abs=0.01), None]

    run_virtually(scenario())


def test_a_request_that_waited_beyond_its_time_limit_is_not_begun() -> None:
    office = Office()

    async def scenario() -> None:
        async with Node("memory://hall", agents=[office]), wire("memory://hall") as page:
            limits = (("year", "500"), ("day", "100"))
            asked = [
                page.ask(REPORT, b'"%s"' % what.encode(), {**JSON, "Agentbus-Timeout-Ms": ms}) for what, ms in limits
            ]
            answers = await asyncio.gather(*asked)
            assert [answer.headers["Nats-Service-Error-Code"] for answer in answers] == ["504", "504"]
            assert len(office.left_s) == 1

    run_virtually(scenario())


@pytest.mark.parametrize("value", ["abc", "-1", "0", "1e9", "0.5", "5 s", "500, 600", "4294967296", "٣", "9" * 5000])
async def test_a_time_limit_that_is_none_is_refused_in_kind(value: str) -> None:
    office = Office()
    async with Node("memory://hall", agents=[office]), wire("memory://hall") as page:
        refused = await page.ask(REPORT, b'"day"', {**JSON, "Agentbus-Timeout-Ms": value})
        assert refused.headers["Nats-Service-Error-Code"] == "400"
        assert "a whole number of milliseconds, 1 to 4294967295" in refused.headers["Nats-Service-Error"]
        assert b'"kind": "SchemaMismatch"' in refused.body
        assert office.left_s == []


async def test_events_have_no_time_limit(url: str) -> None:
    boiler = Listener()
    async with Node(url, agents=[boiler]), wire(url) as page:
        page.transport.send(EVENT, b'{"celsius": 22}', "", {**JSON, "Agentbus-Timeout-Ms": "abc"})
        await until(lambda: boiler.heard)


async def test_a_frame_has_its_own_time_limit_and_no_header_changes_it(url: str) -> None:
    office = Office()
    async with Node(url, agents=[office]), wire(url) as page:
        page.transport.send(REPORT, framed(StringValue(value="day")), "", {"Agentbus-Timeout-Ms": "1"})
        await until(lambda: office.left_s)
        assert office.left_s == [None]


# -- answers in parts --------------------------------------------------------------------------------------------------


class Teller(Agent):
    """Counts as far as it is asked to, with a pause of so many seconds after each number."""

    def __init__(self, pause_s: float = 0.0) -> None:
        self.pause_s = pause_s
        self.ended = asyncio.Event()

    @rpc(StringValue, StringValue)
    async def count(self, until: StringValue, ctx: Context) -> AsyncIterator[StringValue]:
        try:
            for number in range(int(until.value)):
                yield StringValue(value=str(number))
                if self.pause_s:
                    await asyncio.sleep(self.pause_s)
            if until.value == "13":
                raise Refused("not further than 13")
        finally:
            self.ended.set()


COUNT = "default.to.teller.google-protobuf-StringValue"


@asynccontextmanager
async def official(server: NatsServer) -> AsyncIterator[Client]:
    """The official client, which knows nothing of agentbus."""
    client = await nats.connect(server.url)
    try:
        yield client
    finally:
        await client.close()


async def answer_of(client: Client, asked: bytes, headers: dict[str, str] | None = None) -> list[Msg]:
    """All messages up to the first that is no part."""
    inbox = client.new_inbox()
    answer = await client.subscribe(inbox)
    await client.publish(COUNT, asked, inbox, headers=headers)
    heard = [await answer.next_msg(timeout=60)]
    while "Agentbus-Part" in (heard[-1].headers or {}):
        heard.append(await answer.next_msg(timeout=60))
    await answer.unsubscribe()
    return heard


async def test_another_client_gets_the_parts_in_order_and_their_count(broker: NatsServer) -> None:
    async with Node(broker.url, agents=[Teller()]), official(broker) as client:
        *parts, end = await answer_of(client, b'"200"', JSON)
        assert [json.loads(part.data) for part in parts] == [str(number) for number in range(200)]
        assert [(part.headers or {})["Agentbus-Part"] for part in parts] == [str(number) for number in range(1, 201)]
        assert (end.data, end.headers) == (b"", {"Agentbus-Parts": "200"})

        *parts, end = await answer_of(client, StringValue(value="2").SerializeToString())
        assert [StringValue.FromString(part.data).value for part in parts] == ["0", "1"]
        assert [part.headers for part in parts] == [{"Agentbus-Part": "1"}, {"Agentbus-Part": "2"}]
        assert (end.data, end.headers) == (b"", {"Agentbus-Parts": "2"})


async def test_another_client_gets_an_error_after_the_parts_before_it(broker: NatsServer) -> None:
    async with Node(broker.url, agents=[Teller()]), official(broker) as client:
        *parts, end = await answer_of(client, b'"13"', JSON)
    assert len(parts) == 13
    assert end.headers is not None
    assert (end.headers["Nats-Service-Error-Code"], end.headers["Agentbus-Error"]) == ("403", "Refused")
    assert "Agentbus-Parts" not in end.headers


@pytest.mark.parametrize("way", ["unsubscribes", "disconnects"])
async def test_the_work_ends_when_another_client_leaves(broker: NatsServer, way: str) -> None:
    teller = Teller(0.001)
    async with Node(broker.url, agents=[teller]) as node, official(broker) as client:
        inbox = client.new_inbox()
        answer = await client.subscribe(inbox)
        await client.publish(COUNT, b'"1000000000"', inbox, headers=JSON)
        await answer.next_msg(timeout=60)
        await (answer.unsubscribe() if way == "unsubscribes" else client.close())
        async with asyncio.timeout(60):
            await teller.ended.wait()
        assert node.agent_statistics("teller").behaviors["count"].expired == 1


async def test_the_client_of_the_guide_reads_the_parts(broker: NatsServer, capsys: pytest.CaptureFixture[str]) -> None:
    folder = Path(__file__).parents[2] / "examples" / "clients"
    program: dict[str, Any] = {"__name__": "page"}
    for name in ("boiler.py", "stream.py"):
        exec((folder / name).read_text(), program)
    async with official(broker) as client:
        with pytest.raises(RuntimeError, match="no agent listens"):
            await program["warm"](client)
        async with Node(broker.url, agents=[program["Stove"]()]):
            await program["warm"](client)
    assert capsys.readouterr().out == "19.0\n20.0\n21.0\n"


def test_another_client_gets_no_signs_of_life_between_the_parts() -> None:
    async def scenario() -> None:
        async with Node("memory://hall", agents=[Teller(60.0)]), wire("memory://hall") as page:
            heard = page.hear("page")
            page.transport.send(COUNT, b'"3"', "page", JSON)
            await asyncio.sleep(200.0)
            assert [message.body for message in heard] == [b'"0"', b'"1"', b'"2"', b""]

    run_virtually(scenario())


def test_the_time_limit_of_another_client_is_for_all_parts() -> None:
    async def scenario() -> None:
        async with Node("memory://hall", agents=[Teller(1.0)]), wire("memory://hall") as page:
            heard = page.hear("page")
            page.transport.send(COUNT, b'"9"', "page", {**JSON, "Agentbus-Timeout-Ms": "2500"})
            await asyncio.sleep(60.0)
            assert [message.body for message in heard[:-1]] == [b'"0"', b'"1"', b'"2"']
            assert heard[-1].headers["Nats-Service-Error-Code"] == "504"

    run_virtually(scenario())


@pytest.mark.slow
def test_another_client_gets_a_thousand_parts_a_second_after_the_first_64() -> None:
    came_s: list[float] = []

    async def scenario() -> None:
        async with Node("memory://hall", agents=[Teller()]), wire("memory://hall") as page:
            time = asyncio.get_running_loop().time
            page.transport.subscribe("page", lambda *_: came_s.append(time()))
            start_s = time()
            page.transport.send(COUNT, b'"2064"', "page", JSON)
            await until(lambda: len(came_s) == 2065)
            assert came_s[63] - start_s < 0.01
            assert came_s[1063] - start_s == pytest.approx(1.0, abs=0.02)
            assert came_s[2063] - start_s == pytest.approx(2.0, abs=0.02)

    run_virtually(scenario())


# -- durable events ----------------------------------------------------------------------------------------------------


class Packer(Agent):
    """Fails with each order the first time, and for ever with a broken one."""

    supervision = Supervision(on_failure="resume")

    def __init__(self) -> None:
        self.ids: list[tuple[str, str]] = []
        self.repaired = False

    @on(StringValue, durable="packer", max_deliver=2, backoff=Backoff(first_s=0.01))
    async def pack(self, order: StringValue, ctx: Context) -> None:
        self.ids.append((order.value, ctx.message_id))
        assert ctx.delivery is not None
        if ctx.delivery.attempt == 1 or (order.value.startswith("broken") and not self.repaired):
            raise ValueError(order.value)


async def test_the_durable_events_of_other_clients_keep_their_ids(url: str) -> None:
    packer = Packer()
    subject = "default.log.google-protobuf-StringValue"
    async with Node(url, agents=[packer]) as node, wire(url) as shop:
        orders = {"bread": "order-1", "milk": "", "broken cup": "order-3", "broken jar": ""}
        for value, own_id in orders.items():
            headers = {"Nats-Msg-Id": own_id} if own_id else None
            shop.transport.send(subject, StringValue(value=value).SerializeToString(), "", headers)
        statistics = lambda: node.agent_statistics("packer").behaviors["pack"]  # noqa: E731
        await until(lambda: statistics().dead_lettered == 2)
        wanted = {"bread": "order-1", "milk": "2", "broken cup": "order-3", "broken jar": "4"}
        assert set(packer.ids) == set(wanted.items())
        packer.repaired = True
        packer.ids.clear()
        for letter in await node.dead_letters.ls():
            await node.dead_letters.retry(letter.number)
        await until(lambda: statistics().handled == 4)
        assert set(packer.ids) == {("broken cup", "order-3"), ("broken jar", "4")}


# -- agents of other languages -----------------------------------------------------------------------------------------


class Foreign:
    """An agent that knows nothing of frames: it answers bytes, or an error in headers."""

    def __init__(self, page: Wire, name: str = "boiler") -> None:
        self.body, self.headers = Reading(celsius=5).SerializeToString(), None
        self.asked: list[bytes] = []
        self._transport = page.transport
        page.transport.subscribe(f"default.to.{name}.examples-climate-v1-Reading", self._answer)

    def _answer(self, subject: str, body: bytes, reply: str, headers: Headers | None) -> None:
        self.asked.append(body)
        self._transport.send(reply, self.body, "", self.headers)


@pytest.mark.parametrize("one_host", [False, True])
async def test_an_answer_without_a_frame_is_refused_with_the_remedy(url: str, one_host, monkeypatch) -> None:
    if one_host:  # The foreign agent has just replaced the name's only host, so two requests still share a frame.
        monkeypatch.setattr("agentbus.messaging._requests._host_probe.HostProbe.has_one_host", lambda *_: True)
    async with Node(url) as node, wire(url) as page:
        agent = Foreign(page)
        await page.flush()
        asking = [node.request(Reading(celsius=n), Reading, to="boiler") for n in range(3)]
        for refused in await asyncio.gather(*asking, return_exceptions=True):
            assert isinstance(refused, SchemaMismatch)
            assert "plain=True" in str(refused)
        assert len(agent.asked) == (2 if one_host else 3)
        reply = await node.request(Reading(celsius=3), Reading, to="boiler", plain=True)
        assert reply.celsius == 5
        assert Reading.FromString(agent.asked[-1]).celsius == 3


async def test_a_foreign_error_to_a_frame_has_its_type_and_the_remedy(url: str) -> None:
    async with Node(url) as node, wire(url) as page:
        agent = Foreign(page)
        agent.headers = {"Nats-Service-Error": "no room", "Nats-Service-Error-Code": "429"}
        await page.flush()
        with pytest.raises(Busy, match=r"^no room \(pass plain=True.*\)$"):
            await node.request(Reading(), Reading, to="boiler")
        with pytest.raises(Busy, match=r"^no room$"):
            await node.request(Reading(), Reading, to="boiler", plain=True)


async def test_an_answer_without_a_frame_is_a_failure_of_a_gather(url: str) -> None:
    async with Node(url, agents={"one": Boiler(), "two": Boiler()}) as node, wire(url) as page:
        page.transport.subscribe(
            "default.all.examples-climate-v1-Reading",
            lambda _, __, reply, ___: page.transport.send(reply, b""),
        )
        await page.flush()
        replies = await node.gather(Reading(celsius=1), TargetReply, at_most=2)
        assert sorted(reply.sender for reply in replies) == ["one", "two"]
        assert all("plain=True" in str(error) for error in replies.failures.values())
