"""``agentbus audit`` on what agents say to each other: who, to whom, what and why."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from pydantic import SecretStr

from agentbus import Agent, Context, Message, on, rpc
from agentbus.cli._main import main
from agentbus.conversations import Ask, Model, Part, Usage, tool
from agentbus.ledger import DEFAULT, InBucket, Keep, Kind, Ledger, Record, Rule, Rules, verify
from agentbus.ledger._codec import write_record
from agentbus.testing import Simulation
from tests.ledger.logs import LOG, LOG_KEY, write
from tests.ledger.test_deeds import copied

STORED = Path(__file__).parents[1] / "ledger" / "stored"


def call(name: str, **arguments: object) -> dict[str, Any]:
    return {"id": name, "type": "function", "function": {"name": name, "arguments": json.dumps(arguments)}}


async def scripted(messages: list[Any], tools: object) -> AsyncIterator[Any]:
    """Calls tools, and then answers, with what would colour a terminal."""
    if messages[-1]["role"] != "tool":
        yield call("lookup", query="boats")
        yield call("borrow", title="Boats", pin="PIN-1234")
        return
    for word in ("two\n", 'books" <--\n', "\x1b[31mred"):
        yield word
    yield Usage(120, 5)


class Assistant(Agent):
    model = Model(scripted)

    @rpc(Ask, Part)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text, tools=ctx.tools("library")):
                yield part


class Wanted(Message, package="shop"):
    title: str


class Library(Agent):
    """The library."""

    @tool
    async def lookup(self, query: str, ctx: Context) -> str:
        """Finds books."""
        await ctx.publish(Wanted(title=query))
        return f"two books on {query}"

    @tool
    async def borrow(self, title: str, pin: SecretStr) -> str:
        """Borrows a book."""
        return f"RESULT of {title} with {pin.get_secret_value()}"

    @on(Wanted)
    async def hear(self, wanted: Wanted, ctx: Context) -> None: ...


@pytest.fixture(scope="module")
def folders(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The logs of a client, of an assistant's node, and of a library's."""
    place = tmp_path_factory.mktemp("logs")

    async def scenario(sim: Simulation) -> None:
        rules = Rules([*(Rule(type=each.DESCRIPTOR.full_name, keep=Keep.WHOLE) for each in (Ask, Part)), *DEFAULT])
        logs = {
            name: Ledger(InBucket(name), LOG, witnesses={}, rules=rules, clock=sim.now)
            for name in ("desk", "office", "stacks")
        }
        agents = {"desk": {}, "office": {"assistant": Assistant()}, "stacks": {"library": Library()}}
        nodes = {
            name: await sim.node(name, agents={"ledger": log, **agents[name]}, middleware=[log.records()])
            for name, log in logs.items()
        }
        async with nodes["desk"].stream(Ask(text="boats", session="anna"), Part, to="assistant", timeout_s=60) as parts:
            assert [part.tokens async for part in parts][-1] == 125
        await sim.sleep(1)
        for name, log in logs.items():
            await copied(log, nodes[name], place / name, name)

    Simulation(seed=1).run(scenario)
    return place


def shown(capsys: pytest.CaptureFixture[str], *words: object) -> list[str]:
    assert main(["audit", "show", *map(str, words)]) == 0
    return capsys.readouterr().out.splitlines()


def objects(capsys: pytest.CaptureFixture[str], *words: object) -> list[dict[str, Any]]:
    return [json.loads(line) for line in shown(capsys, *words, "--json")]


def test_question_and_answer_are_shown_with_sender_recipient_text_and_cause(
    folders: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    found = objects(capsys, folders / "office")
    (question,) = (each for each in found if (each["kind"], each["type"]) == ("received", "agentbus.wire.v1.Ask"))
    (answer,) = (each for each in found if each["type"] == "agentbus.wire.v1.Part")
    assert (question["sender"], question["recipient"]) == ("desk", "assistant")
    assert question["message"] == {"text": "boats", "session": "anna"}
    assert (answer["sender"], answer["recipient"], answer["cause"]) == ("assistant", "desk", question["id"])
    said = {"text": 'two\nbooks" <--\n\x1b[31mred', "tool": "lookup, borrow", "tokens": "125", "inputTokens": "120"}
    assert answer["message"] == said
    (row,) = (line for line in shown(capsys, folders / "office") if " Part " in line)
    assert row.split()[3:8] == ["sent", "assistant", "desk", "Part", answer["id"]]
    assert row.endswith(r'"two\nbooks\" <--\n\u001b[31mred", tool "lookup, borrow", tokens 125, inputTokens 120')


def test_chain_of_a_message_is_drawn_as_a_tree(folders: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (question, *_) = objects(capsys, folders / "office")
    lines = shown(capsys, folders / "office", "--about", question["id"])
    column = lines[0].index("MESSAGE")
    drawn = [line[column:] for line in lines[1:]]
    drawn[2:6] = sorted(drawn[2:6])  # the two tools are called concurrently
    assert drawn == [
        'desk asks assistant: "boats", session "anna" <--',
        "├─ assistant asks its model",
        "├─ assistant calls borrow, arguments (secret), result (secret)",
        '├─ assistant calls lookup, arguments {"query": "boats"}, result two books on boats',
        "├─ assistant to library: CallTool (68 bytes, not kept)",
        "├─ assistant to library: CallTool (87 bytes, not kept)",
        "├─ assistant asks its model, tokens 120 + 5",
        r'└─ assistant answers desk: "two\nbooks\" <--\n\u001b[31mred", tool "lookup, borrow", '
        "tokens 125, inputTokens 120",
    ]
    assert len(shown(capsys, folders / "office", "--about", question["id"], "-n", 3)) == 1 + 3 + 1
    chain = objects(capsys, folders / "office", "--about", question["id"])
    assert {each["first"] or each["id"] for each in chain if each["type"] != "agentbus.decision"} == {question["id"]}


def test_logs_of_other_nodes_name_the_same_ids(folders: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (question, *_) = objects(capsys, folders / "office")
    lines = shown(capsys, folders / "stacks", "--about", question["id"])
    column = lines[0].index("MESSAGE")
    assert lines[1][column:] == "desk has sent a message that is not in this log <--"
    assert [line[column:].split(" (")[0] for line in lines[2:]] == [
        "├─ assistant to library: CallTool",
        "│  ├─ library to all listeners: shop.Wanted",
        "│  └─ library to assistant: ToolResult",
        "└─ assistant to library: CallTool",
        "   └─ library to assistant: ToolResult",
    ]
    (asked,) = objects(capsys, folders / "desk", "--about", question["id"])
    assert (asked["kind"], asked["recipient"], asked["message"]["text"]) == ("sent", "assistant", "boats")


def test_secrets_of_tools_are_in_no_log(folders: Path) -> None:
    files = [path.read_bytes() for path in folders.rglob("*") if path.is_file()]
    assert any(b"boats" in content for content in files)
    assert not any(word in content for content in files for word in (b"PIN-1234", b"RESULT of"))


def test_message_that_the_log_does_not_know(folders: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["audit", "show", str(folders / "office"), "--about", "desk:1:1"]) == 1
    assert "no record is about 'desk:1:1'" in capsys.readouterr().err
    assert main(["audit", "tail", str(folders / "office"), "--about", "desk:1:1"]) == 2
    assert "--about goes with show" in capsys.readouterr().err


def test_chain_that_another_client_has_begun(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def sent(number: int, cause: str) -> bytes:
        subject = "default.to.till.shop-Order"
        own = f"desk:7:{number}"
        first = "order-9" if cause else ""
        return write_record(
            Record(
                at_us=number, kind=Kind.SENT, agent="desk", subject=subject, message_id=own, cause=cause, first=first
            )
        )

    write(tmp_path / "log", [b"\xff", sent(1, "order-9"), sent(2, ""), sent(3, "desk:7:1")])
    for wanted in ("order-9", "desk:7:3"):
        assert [each["index"] for each in objects(capsys, tmp_path / "log", "--about", wanted)] == [1, 3]


def test_log_of_the_first_release_is_shown_whole(capsys: pytest.CaptureFixture[str]) -> None:
    assert verify(STORED / "released", [LOG_KEY]).ok
    found = objects(capsys, STORED / "released", "--import", "google.protobuf.wrappers_pb2")
    assert [(each["kind"], each["sender"], each["recipient"], each["message"]) for each in found] == [
        ("received", "desk", "greeter", "Ada"),
        ("done", "desk", "greeter", None),
        ("sent", "greeter", "desk", "Hello, Ada!"),
    ]
    (question, *_) = found
    assert len(objects(capsys, STORED / "released", "--about", question["id"])) == 2


def test_log_without_causes_has_those_of_calls_of_tools(capsys: pytest.CaptureFixture[str]) -> None:
    assert verify(STORED / "before_causes", [LOG_KEY]).ok
    found = objects(capsys, STORED / "before_causes")
    (called,) = (each for each in found if each["type"] == "agentbus.decision")
    lines = shown(capsys, STORED / "before_causes", "--about", called["id"])
    column = lines[0].index("MESSAGE")
    assert [line[column:] for line in lines[1:]] == [
        'desk to talker: shop.Heard {"121417": "boats"}',
        '└─ talker calls lookup, arguments {"query": "boats"} <--',
    ]
