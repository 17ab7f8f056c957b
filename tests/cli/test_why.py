"""``agentbus why``: the tree of causes; what was decided about a job, wherever it was, and the newest jobs.

These tests check a guarantee of SECURITY.md (T8): an action can be traced to the messages that caused it.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path

import pytest

from agentbus import Agent, Context, Node, on, rpc
from agentbus.bidding._decision_history import KEPT, TOLD, DecisionHistory, written
from agentbus.cli._common_options import again
from agentbus.cli._main import parse
from agentbus.cli.commands._why._job_decisions import read_decisions
from agentbus.conversations import Ask, Call, Model, Part, tool
from agentbus.errors import NoBids, Refused
from agentbus.ledger import Folder, Ledger
from examples.climate.v1.climate_pb2 import Reading, TargetReply, TargetRequest
from harness.nats_server import NatsServer
from harness.realm_servers import Worlds
from harness.waiting import until
from tests.cli.commands import agentbus, environment, finish, start
from tests.cli.world import Courier
from tests.ledger.logs import LOG
from tests.security.realm.conftest import worlds  # noqa: F401 - a fixture


class Clerk(Agent):
    """Asks others, and remembers by which message it was asked."""

    def __init__(self) -> None:
        self.asked = ""

    @rpc(TargetRequest, TargetReply)
    async def answer(self, request: TargetRequest, ctx: Context) -> TargetReply:
        self.asked = ctx.message_id
        for room, budget in (("", ""), ("[red]attic", "trip")):
            with suppress(Refused):
                async with ctx.stream(Reading(room=room), Reading, to="shelf", budget=budget) as found:
                    async for _ in found:
                        pass
        return TargetReply()


class Shelf(Agent):
    @rpc(Reading, Reading)
    async def find(self, wanted: Reading, ctx: Context) -> AsyncIterator[Reading]:
        if wanted.room:
            raise Refused(f"no {wanted.room}\nhere \x1b[31m")
        for _ in range(3):
            yield Reading()


class Ear(Agent):
    """Asks after what it hears."""

    def __init__(self) -> None:
        self.heard = ""

    @on(Reading)
    async def hear(self, reading: Reading, ctx: Context) -> None:
        self.heard = ctx.message_id
        await ctx.request(TargetRequest(), TargetReply, to="last")


class Last(Agent):
    @rpc(TargetRequest, TargetReply)
    async def answer(self, request: TargetRequest, ctx: Context) -> TargetReply:
        return TargetReply()


@asynccontextmanager
async def telling(*nodes: Node) -> AsyncIterator[None]:
    """Runs the nodes."""
    async with AsyncExitStack() as stack:
        for node in nodes:
            await stack.enter_async_context(node)
        yield


@pytest.mark.extended
async def test_the_tree_of_causes_from_whichever_message(server: NatsServer, realm: str) -> None:
    where = ("--url", server.url, "--realm", realm)
    clerk = Clerk()
    desk = Node(server.url, realm=realm, name="desk")
    n1 = Node(server.url, realm=realm, name="n1", agents={"clerk": clerk})
    async with telling(desk, n1, Node(server.url, realm=realm, name="n2", agents={"shelf": Shelf()})):
        await desk.request(TargetRequest(), TargetReply, to="clerk")
        table = await agentbus("why", clerk.asked, *where)
        records = (await agentbus("why", clerk.asked, *where, "--json")).objects
        below = await agentbus("why", records[2]["id"], *where)
        few = await agentbus("why", clerk.asked, *where, "--limit", "2")
        poor = environment(PYTHONIOENCODING="ascii")
        ascii_only = await finish(await start("-m", "agentbus", "why", clerk.asked, *where, env=poor))
    assert (table.status, table.err) == (0, "")
    head, *rows = table.out.splitlines()
    assert head.split() == ["TIME", "MESSAGE", "ID", "ANSWER"]
    target, reading = "examples.climate.v1.TargetRequest", "examples.climate.v1.Reading"
    assert [row.split("  ")[1] for row in rows] == [
        f"desk asks clerk: {target} <--",
        f"├─ clerk asks shelf: {reading}",
        f"└─ clerk asks shelf: {reading}, budget trip of clerk",
    ]
    assert "3 parts, after " in table.out
    assert "Refused: no [red]attic here \\x1b[31m, after " in table.out
    asked, found, refused = records
    assert (asked["id"], asked["wanted"], asked["cause"], asked["node"]) == (clerk.asked, True, "", "desk")
    assert (found["cause"], found["first"], found["node"]) == (clerk.asked, clerk.asked, "n1")
    assert [(answer["agent"], answer["parts"], answer["error"]) for answer in found["answers"]] == [("shelf", 3, "")]
    assert (refused["budget"], refused["budget_owner"]) == ("trip", "clerk")
    assert [line.endswith("<--") or "<-- " in line for line in below.out.splitlines()] == [False, False, False, True]
    assert [line.split("  ")[1][:8] for line in ascii_only.out.splitlines()[2:]] == ["|- clerk", "`- clerk"]
    assert len(few.out.splitlines()) == 4
    assert few.err == "3 messages: the 2 nearest are shown. Show more with --limit, or use --json\n"


SCRIPT = """
import asyncio, sys

from agentbus import Node
from examples.climate.v1.climate_pb2 import Reading

async def main():
    async with Node(sys.argv[1], realm=sys.argv[2], name="script") as node:
        async with node.stream(Reading(), Reading, to="weak") as answer:
            async for _ in answer:
                pass

asyncio.run(main())
"""


class Weak(Agent):
    """Asks another, and breaks."""

    @rpc(Reading, Reading)
    async def find(self, wanted: Reading, ctx: Context) -> AsyncIterator[Reading]:
        yield Reading()
        await ctx.request(TargetRequest(), TargetReply, to="last")
        raise ValueError("no such room")


@pytest.mark.extended
async def test_the_note_of_a_scripts_last_error_leads_to_what_others_know(server: NatsServer, realm: str) -> None:
    async with telling(Node(server.url, realm=realm, name="n1", agents={"weak": Weak(), "last": Last()})):
        ended = await finish(await start("-c", SCRIPT, server.url, realm))
        _, _, command = ended.err.partition("to see why: agentbus ")
        words = (*command.split(), "--url", server.url, "--realm", realm)
        table = await agentbus(*words)
        asked, led = (await agentbus(*words, "--json")).objects
        answer = await agentbus("why", asked["answers"][0]["id"], *words[2:])
    assert ended.status == 1
    assert (table.status, table.err) == (0, "")
    _, *rows = table.out.splitlines()
    assert rows[0].split("  ")[-1] == "HandlerFailed: ValueError: no such room"
    assert "a message from script to weak that no node stored <--" in rows[0]
    assert "└─ weak asks last: examples.climate.v1.TargetRequest" in rows[1]
    assert (asked["id"], asked["known"], led["cause"], led["node"]) == (words[1], False, words[1], "n1")
    assert [(each["agent"], each["error"]) for each in asked["answers"]] == [
        ("weak", "HandlerFailed: ValueError: no such room")
    ]
    assert answer.out == table.out


class Assistant(Agent):
    """Calls a tool once, with a long argument."""

    query = f"[red]{'x' * 300}"
    model = Model(
        lambda messages, _: "done" if len(messages) > 1 else Call("1", "find", f'{{"query": "{Assistant.query}"}}')
    )

    @tool
    async def find(self, query: str) -> str:
        """Finds facts."""
        return "none"

    @rpc(Ask, Part)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text, tools=[self.find]):
                yield part


@pytest.mark.slow
async def test_a_tools_call_is_in_the_tree_and_whole_by_its_own_id(server: NatsServer, realm: str) -> None:
    where = ("--url", server.url, "--realm", realm)
    async with telling(node := Node(server.url, realm=realm, agents=[Assistant()])):
        async with node.stream(Ask(text="x"), Part, to="assistant") as parts:
            async for _ in parts:
                pass
        asked = next(each.id for each in node.bus.causes.about(f":{node.bus.epoch}:1") if each is not None)
        table = await agentbus("why", asked, *where)
        records = (await agentbus("why", asked, *where, "--json")).objects
        called = next(each["id"] for each in records if "calls find" in each["subject"])
        whole = await agentbus("why", called, *where)
    assert '├─ assistant calls find, arguments {"query": "[red]x' in table.out
    assert (Assistant.query in table.out, Assistant.query in whole.out) == (False, True)


@pytest.mark.slow
async def test_live_events_are_in_the_tree_where_an_audit_log_runs(
    server: NatsServer, realm: str, tmp_path: Path
) -> None:
    where = ("--url", server.url, "--realm", realm)
    ear, log = Ear(), Ledger(Folder(tmp_path), LOG, witnesses={})
    desk = Node(server.url, realm=realm, name="desk")
    audited = Node(server.url, realm=realm, name="audited", agents={"log": log})
    async with telling(desk, audited, Node(server.url, realm=realm, name="n1", agents={"ear": ear, "last": Last()})):
        told = []
        for node in (desk, audited):
            ear.heard = ""
            await node.publish(Reading(room="hall"), topic="hall")
            await until(lambda: ear.heard)
            told.append((await agentbus("why", ear.heard, *where)).out.splitlines())
    unknown, known = told
    assert "a message from desk that no node stored <--" in unknown[1]
    assert "audited publishes examples.climate.v1.Reading to hall <--" in known[1]
    for _, _, asked in told:
        assert "└─ ear asks last: examples.climate.v1.TargetRequest" in asked


@pytest.mark.slow
async def test_an_operators_identity_may_ask(worlds: Worlds, tmp_path: Path) -> None:  # noqa: F811
    world = worlds()
    world.credentials("desk", "operator", ()).save(tmp_path / "desk.id")
    ear = Ear()
    async with telling(world.node("n1", {"ear": ear, "last": Last()}), client := world.node("n2")):
        await client.send(Reading(), to="ear")
        await until(lambda: ear.heard)
        ended = await agentbus("why", ear.heard, "--identity", str(tmp_path / "desk.id"))
    assert (ended.status, "ear asks last" in ended.out) == (0, True)


@pytest.mark.slow
async def test_a_jobs_tree_is_shown_below_its_decisions_if_it_is_asked_for(server: NatsServer, realm: str) -> None:
    where = ("--url", server.url, "--realm", realm)
    desk = Node(server.url, realm=realm, name="desk")
    async with telling(desk, Node(server.url, realm=realm, name="n1", agents={"anna": Courier()})):
        deal = await desk.negotiate(Reading(), Reading, bid_window_s=2.0)
        alone = await agentbus("why", deal.job, *where)
        both = await agentbus("why", deal.job, *where, "--tree")
        records = (await agentbus("why", deal.job, *where, "--tree", "--json")).objects
    decisions, _, tree = both.out.partition("\n\n")
    assert decisions + "\n" == alone.out
    assert "desk calls for bids: examples.climate.v1.Reading <--" in tree
    assert [record.get("what") for record in records[:4]] == ["bid", "awarded", "took it", "done"]
    assert records[4]["id"] == deal.job


@pytest.mark.extended
async def test_who_bid_and_who_did_it(server: NatsServer, realm: str) -> None:
    where = ("--url", server.url, "--realm", realm)
    async with (
        Node(server.url, realm=realm, name="n1", agents={"anna": Courier()}),
        Node(server.url, realm=realm, name="n2", agents={"bert": Courier()}),
        Node(server.url, realm=realm, name="desk") as desk,
    ):
        deal = await desk.negotiate(Reading(), Reading, value=3.0, bid_window_s=2.0)
        with pytest.raises(NoBids):
            await desk.delegate(Reading(), Reading, value=0.5)
        ended = await agentbus("why", deal.job, *where, "--json")
        table = await agentbus("why", deal.job, *where)
        newest = await agentbus("why", *where)
        unknown = await agentbus("why", "desk:1:1", *where)
    assert ended.status == 0
    seen = [(entry["node"], entry["agent"], entry["what"]) for entry in ended.objects]
    won = deal.winners[0].agent
    assert {entry for entry in seen if entry[2] == "bid"} == {("n1", "anna", "bid"), ("n2", "bert", "bid")}
    assert {entry[1:] for entry in seen if entry[2] != "bid"} == {
        ("desk", "awarded"),
        (won, "took it"),
        ("desk", "done"),
    }
    bid = next(entry for entry in ended.objects if entry["what"] == "bid")
    assert bid["facts"] == {"behavior": "deliver", "value": 3.0, "cost": 1.0, "weight": 0.0, "bid": 1.0}
    head, *rows = table.out.splitlines()
    assert head.split() == ["TIME", "AGENT", "NODE", "DECISION", "DETAILS"]
    assert len(rows) == len(ended.objects)
    assert any("anna.deliver" in row and "cost 1, weight 0, bid 1" in row for row in rows)
    assert [row.split()[2] for row in newest.out.splitlines()[1:]] == ["done", "not"]
    assert deal.job in newest.out
    assert "NoBids" in newest.out
    assert (unknown.status, "knows of job 'desk:1:1'" in unknown.err) == (1, True)


@pytest.mark.slow
async def test_when_the_buyers_have_ended_it_names_a_job_to_ask_for(server: NatsServer, realm: str) -> None:
    async with Node(server.url, realm=realm, name="n1", agents={"anna": Courier()}):
        async with Node(server.url, realm=realm, name="desk") as desk:
            deal = await desk.negotiate(Reading(), Reading, bid_window_s=2.0)
        newest = await agentbus("why", "--url", server.url, "--realm", realm)
        text, _, command = newest.err.partition(" by its ID: agentbus ")
        pasted = await agentbus(*shlex.split(command))
    assert (newest.status, "the nodes that offered the jobs have stopped" in text) == (1, True)
    assert (pasted.status, deal.job in command, "took it" in pasted.out) == (0, True, True)


def test_a_password_is_not_told_again() -> None:
    _, arguments = parse(["why", "--url", "nats://me:hidden@127.0.0.1:4222", "--realm", "a b"])
    assert again(arguments, "why", "x; rm") == "agentbus why 'x; rm' --realm 'a b'"


class _Log:
    def is_enabled_for(self, level: int) -> bool:
        return False


def test_what_is_kept_is_bounded_and_what_is_told_is_json() -> None:
    decisions = DecisionHistory(lambda: 1_000_000)
    for number in range(KEPT + 10):
        facts = {"cost": float("nan"), "weight": object(), "reason": ValueError("x" * 1000)}
        decisions.note(_Log(), ("desk", 1, number), "anna", "refused", tuple(facts), tuple(facts.values()))  # type: ignore[arg-type]
    assert list(decisions.of("desk:1:9")) == []
    assert len(list(decisions.of(""))) == TOLD
    (entry,) = decisions.of("desk:1:10")
    told = json.loads(written("n1", entry))
    assert (told["job"], told["facts"]["cost"]) == ("desk:1:10", "nan")
    assert len(told["facts"]["reason"]) == 500


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"\xff",
        b"[1]",
        b"{}",
        b'{"job":"a:1:1","node":"n","agent":"a","what":"bid","facts":{}}',
        b'{"job":"a:1:1","node":"n","agent":"a","what":"bid","facts":{},"at_us":1e300}',
        b'{"job":"a:1:1","node":"n","agent":"a","what":"bid","facts":{},"at_us":true}',
        b'{"job":"a:1:1","node":"n","agent":"a","what":"bid","facts":{},"at_us":-5}',
        b'{"job":"a:1:1","node":"n","agent":"a","what":"bid","facts":[],"at_us":5}',
        b"[" * 100_000,
    ],
)
def test_what_is_no_decision_is_left_out(body: bytes) -> None:
    good = b'{"job":"a:1:1","node":"n","agent":"a","what":"bid","facts":{},"at_us":5}'
    assert [entry["at_us"] for entry in read_decisions([body, good])] == [5]


class Endless(Agent):
    @rpc(Reading, Reading)
    async def talk(self, wanted: Reading, ctx: Context) -> AsyncIterator[Reading]:
        while True:
            yield Reading()


async def test_a_requester_that_left_an_answer_in_parts_is_in_the_tree(server: NatsServer, realm: str) -> None:
    n1 = Node(server.url, realm=realm, name="n1", agents={"endless": Endless()})
    async with telling(n1, desk := Node(server.url, realm=realm, name="desk")):
        async with desk.stream(Reading(), Reading, to="endless") as answer:
            await anext(answer)
        await until(lambda: n1.agent_statistics("endless").behaviors["talk"].expired)
        ended = await agentbus("why", answer.id, "--url", server.url, "--realm", realm)
    assert "the requester had stopped waiting after " in ended.out
