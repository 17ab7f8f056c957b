"""The mistakes of the first ten minutes: what is told names the cause, and what to type."""

from __future__ import annotations

import ast
import re
import shlex
import socket
import subprocess
import sys
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path
from textwrap import indent
from typing import Any

import pytest
from google.protobuf import duration_pb2, field_mask_pb2, struct_pb2, timestamp_pb2, type_pb2
from google.protobuf.wrappers_pb2 import Int32Value, StringValue

import agentbus
from agentbus import Agent, Context, Message, Node, rpc
from agentbus.cli._types._json_mapping import example
from agentbus.cli._types._message_type_registry import KnownTypes
from agentbus.errors import HandlerFailed
from agentbus.wire.v1 import blackboard_pb2, escrow_pb2
from harness.nats_server import NatsServer
from tests.cli.commands import agentbus as command


class Ask(Message):
    text: str


class Shop(Agent):
    @rpc(Ask, Ask)
    async def tell(self, ask: Ask, ctx: Context) -> Ask:
        return ask

    @rpc(StringValue, StringValue)
    async def greet(self, name: StringValue, ctx: Context) -> StringValue:
        return name

    @rpc(Int32Value, Int32Value)
    async def count(self, number: Int32Value, ctx: Context) -> Int32Value:
        return number


HERE = {**{name: getattr(agentbus, name) for name in agentbus.__all__}, "Ask": Ask, "Shop": Shop}
STRING = "google.protobuf.wrappers_pb2.StringValue"


def test_who_only_looks_whether_something_is_there_learns_that_it_is_not() -> None:
    assert find_spec("agentbus.agnt") is None
    assert not hasattr(sys.modules["agentbus"], "rcp")
    assert not hasattr(__import__("agentbus.errors", fromlist=["Agents"]), "Agents")
    assert __import__("agentbus.membership", fromlist=["membership"]).__name__ == "agentbus.membership"


def test_an_old_python() -> None:
    source = Path(agentbus.__file__)
    assert ast.parse(source.read_text(), feature_version=(3, 8)), "it gets as far as saying it"
    code = "import sys; sys.version_info, sys.version = (3, 10, 13), '3.10.13 (main)'; import agentbus"
    ended = subprocess.run([sys.executable, "-c", code], cwd=source.parents[1], capture_output=True, check=False)
    assert b"agentbus needs Python 3.14 or newer, and this is Python 3.10.13. Create an environment" in ended.stderr


@pytest.mark.parametrize(
    ("decorator", "method", "text"),
    [
        ("@rpc(Ask)", "async def f(self, ask, ctx)", "missing a required argument: 'reply': write @rpc(RequestType, "),
        ("@rpc", "async def f(self, ask, ctx)", "write @rpc(RequestType, ReplyType)"),
        ("@rpc()", "async def f(self, ask, ctx)", "write @rpc(RequestType, ReplyType)"),
        (
            "@rpc('Ask', 'Ask')",
            "async def f(self, ask, ctx)",
            "'Ask' is a string, not a message class: write Ask without",
        ),
        ("@rpc(str, str)", "async def f(self, ask, ctx)", f"write {STRING}, or declare one, as `class Ask(Message,"),
        ("@rpc(Ask, dict)", "async def f(self, ask, ctx)", "declare one, as `class Ask(Message, package="),
        ("@rpc(Ask, Ask)", "def f(self, ask, ctx)", "not a coroutine: write `async def name(self, request, ctx) -> Re"),
        ("@rpc(Ask, Ask)", "async def f(self, ask)", "takes (self, ask): write `async def name(self, request, ctx) ->"),
        ("@on()", "async def f(self, ask, ctx)", "write @on(MessageType)"),
        ("@on", "async def f(self, ask, ctx)", "write @on(MessageType)"),
        ("@on(Ask, topics='a')", "async def f(self, ask, ctx)", "unexpected keyword argument 'topics': write @on("),
        ("@every", "async def f(self, ctx)", "write @every(10.0)"),
        ("@every()", "async def f(self, ctx)", "write @every(10.0)"),
        ("@on_start()", "async def f(self, ctx)", "write @on_start without brackets"),
        ("@on_stop()", "async def f(self, ctx)", "write @on_stop without brackets"),
        ("@cooperative(Ask)", "async def f(self, ask, ctx)", "write @cooperative(JobType, ResultType)"),
    ],
)
def test_a_behavior(decorator: str, method: str, text: str) -> None:
    with pytest.raises(TypeError, match=re.escape(text)):
        exec(f"class Mine(Agent):\n    {decorator}\n    {method}: ...", dict(HERE))


@pytest.mark.parametrize(
    ("code", "text"),
    [
        ("await node.publish('text')", f"'text' is not a protobuf message: write {STRING}(value='text'), or declare"),
        ("await node.publish(Ask)", "is not a protobuf message: write Ask(...)"),
        ("await node.publish(Ask(), topic=3)", "topic 3 is not a string. Instead, write '3'"),
        ("await node.request('text', Ask, to='shop')", f"write {STRING}(value='text'), or declare"),
        (
            "await node.request(Ask(), to='shop')",
            "the type of the answer is missing. Write request(Ask(...), ReplyType)",
        ),
        ("await node.request(Shop.tell, 'text')", "write request(Shop.tell, Ask(...))"),
        ("await node.request(Ask(), Ask, to=Shop)", 'write to="shop"'),
        ("await node.request(Ask(), Ask, to='Shop')", "did you mean 'shop'?"),
        (
            "await node.request(Ask(), Ask, to='cafe')",
            "is the agent running in this realm? memory:// reaches only nodes",
        ),
    ],
)
async def test_a_message(code: str, text: str) -> None:
    there: dict[str, Any] = dict(HERE)
    exec(f"async def speak(node):\n{indent(code, '    ')}", there)
    async with Node("memory://", agents=[Shop()]) as node:
        with pytest.raises(Exception, match=re.escape(text)):
            await there["speak"](node)


@pytest.mark.parametrize(
    ("code", "text"),
    [
        ("pass", "f returned nothing, not a test_first_mistakes.Ask: write `return Ask(...)`"),
        ("return ask.text", "f returned a str, not a test_first_mistakes.Ask: write `return Ask(...)`"),
        ("return ctx.request(ask, Ask, to='shop')", "f returned a coroutine, not a test_first_mistakes.Ask: write `re"),
        ("return Ask(text=ctx.request(ask, Ask, to='shop').text)", "has no attribute 'text': write `await` before the"),
    ],
)
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
async def test_a_handler(code: str, text: str) -> None:
    there: dict[str, Any] = dict(HERE)
    exec(f"class Mine(Agent):\n    @rpc(Ask, Ask)\n    async def f(self, ask, ctx):\n        {code}", there)
    async with Node("memory://", agents=[Shop(), there["Mine"]()]) as node:
        with pytest.raises(HandlerFailed, match=re.escape(text)):
            await node.request(Ask(), Ask, to="mine")


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NatsServer]:
    running = NatsServer(tmp_path_factory.mktemp("nats")).start()
    yield running
    running.stop(kill=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["shop", "greet", '{"value": "world"}'], """write '"world"'"""),
        (["shop", "greet", "world"], """write it between single quotes, as in '"world"'"""),
        (["shop", "greet", "{name: world}"], """write it between single quotes, as in '"text"'"""),
        (["shop", "greet", "3"], """write '"3"'"""),
        (["shop", "greet"], """write '"text"'"""),
        (["shop", "count", "many"], "write it between single quotes, as in 1"),
        (["shop", "tell", '{"txt": "a"}'], """no field named "txt" at "Ask". Available Fields"""),
        (["shop", "tell", '{"txt": "a"}'], """write '{"text": "text"}'"""),
        (["shop", "tell", '{"text": 3}'], """write '{"text": "text"}'"""),
        (["shop", "tel", "{}"], "did you mean 'tell'?"),
        (["Shop", "tell", "{}"], "there is shop: did you mean 'shop'?"),
        (["shop", "tell", "{}", "--realm", "other"], "one is in realm default"),
    ],
)
async def test_a_call_from_the_shell(server: NatsServer, words: list[str], text: str) -> None:
    async with Node(server.url, agents=[Shop()]):
        ended = await command("call", "--url", server.url, *words)
    assert ended.status
    assert text in ended.err


AGENT = "from agentbus import Agent\nclass Greeter(Agent): ..."


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["run", "hello.py:Greeter"], "'hello.py' is a file: write the module's name, 'hello:Greeter'"),
        (["run", "./hello.py:Greeter"], "write the module's name, 'hello:Greeter'"),
        (["run", "hello.py"], "write hello:AGENT"),
        (["run", "hello:greeter"], "its agents: Greeter: did you mean 'hello:Greeter'?"),
        (["run", "hello:Greter"], "did you mean 'hello:Greeter'?"),
        (["run", "random:Greeter"], "not random.py of this folder: give your file another name"),
        (["run", "hello:Greeter", "--url", "localhost:4222"], "did you mean nats://localhost:4222?"),
        (["ps", "--url", "me:secret@localhost:4222"], "did you mean nats://USER:PASSWORD@localhost:4222?"),
        (["cal", "greeter", "greet"], "there is no command 'cal': did you mean 'call'?"),
    ],
)
async def test_a_command(words: list[str], text: str, tmp_path: Path) -> None:
    for name in ("hello", "random"):
        (tmp_path / f"{name}.py").write_text(AGENT)
    ended = await command(*words, cwd=tmp_path)
    assert ended.status
    assert text in ended.err


@pytest.mark.slow
async def test_a_server_that_is_not_there() -> None:
    with socket.socket() as taken:  # bound, and nobody listens
        taken.bind(("127.0.0.1", 0))
        port = taken.getsockname()[1]
        ended = await command("ps", "--url", f"nats://127.0.0.1:{port}")
    assert f"127.0.0.1:{port} can't be reached" in ended.err
    assert "start a nats-server there, check the address, or leave the URL out to start an embedded server" in ended.err


async def test_a_port_in_use(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = str(taken.getsockname()[1])
        ended = await command("server", "--port", port, "--data", str(tmp_path / "data"))
    assert "Address already in use): stop the program that uses it, or choose another port" in ended.err


def test_the_json_that_an_error_shows_is_right() -> None:
    known = KnownTypes()
    known.add_loaded()
    for module in (blackboard_pb2, escrow_pb2, duration_pb2, field_mask_pb2, struct_pb2, timestamp_pb2, type_pb2):
        for kind in module.DESCRIPTOR.message_types_by_name.values():
            [word] = shlex.split(example(kind))
            assert known.parsed(kind.full_name, word).DESCRIPTOR.full_name == kind.full_name
