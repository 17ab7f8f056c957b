"""A type without ``package=`` cannot be durable, and otherwise causes one warning over NATS."""

from __future__ import annotations

import re
from itertools import count
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from agentbus import Agent, Context, Message, Node, on, rpc
from agentbus.entities import Entity, reminder
from agentbus.errors import DefinitionError, HandlerFailed
from tests.cli.conftest import server  # noqa: F401
from tests.entities.journal import simulated

ROOT = Path(__file__).resolve().parents[2]
_numbers = count()


def declare(**package):
    name = f"Placed{next(_numbers)}"
    body = {"__module__": __name__, "__qualname__": name, "__annotations__": {"number": int}}
    return type(Message)(name, (Message,), body, **package)


def warnings(logs):
    return [entry["event"] for entry in logs if "package=" in entry["event"] and entry["log_level"] == "warning"]


async def publish(url, kind):
    async with Node(url) as node:
        await node.publish(kind(number=1))
        await node.publish(kind(number=2), topic="other")


async def subscribe(url, kind):
    class Mailer(Agent):
        @on(kind)
        async def mail(self, placed: Message, ctx: Context) -> None: ...

    async with Node(url, agents=[Mailer()]):
        pass


async def reply(url, kind):
    request = declare(package="shop")

    class Desk(Agent):
        @rpc(request, kind)
        async def place(self, asked: Message, ctx: Context) -> Message:
            return kind(number=1)

    async with Node(url, agents=[Desk()]) as node:
        await node.request(request(), kind, to="desk")


@pytest.mark.parametrize("use", [publish, subscribe, reply])
async def test_the_first_use_over_nats_logs_one_warning(server, use):  # noqa: F811
    kind = declare()
    with capture_logs() as logs:
        await use("memory://shop", kind)
        await use(server.url, declare(package="test_default_package"))
        assert warnings(logs) == []
        await use(server.url, kind)
        await use(server.url, kind)
    (warning,) = warnings(logs)
    assert f"type test_default_package.{kind.__name__} " in warning
    assert f'class {kind.__name__}(Message, package="test_default_package")' in warning


REMEDY = r'Write `class Placed\d+\(Message, package="test_default_package"\)`'


@pytest.mark.parametrize(
    "decorate", [lambda kind: on(kind, durable="mail"), lambda kind: on(kind, key="number"), reminder]
)
def test_durable_handler_needs_a_package(decorate):
    async def mail(self, placed, ctx): ...

    with pytest.raises(DefinitionError, match=REMEDY):
        decorate(declare())(mail)


@simulated
async def test_durable_event_needs_a_package_and_the_suggested_one_keeps_its_name(sim):
    kind, request = declare(), declare(package="shop")

    class Desk(Entity):
        state = request

        @rpc(request, request, key="number")
        async def place(self, asked, ctx):
            await ctx.publish(kind(), durable=True)
            return asked

    node = await sim.node("desk", agents=[Desk()])
    with pytest.raises(DefinitionError, match=REMEDY):
        await node.publish(kind(), durable=True)
    with pytest.raises(HandlerFailed, match=REMEDY):
        await node.request(request(number=1), request, to="desk")
    body = {"__module__": __name__, "__qualname__": kind.__name__, "__annotations__": {"number": int}}
    assert type(Message)(kind.__name__, (Message,), body, package="test_default_package") is kind
    assert not (await node.publish(kind(), durable=True)).duplicate


def test_every_page_example_and_generated_project_gives_a_package():
    declaration = re.compile(r"class \w+\(\s*(?:agentbus\.)?Message\b([^)]*)\)")
    files = [*ROOT.glob("*.md")]
    for folder in ("docs", "examples", "agentbus", "bench"):
        files += [path for path in (ROOT / folder).rglob("*") if path.suffix in (".md", ".py")]
    found = [(path, each) for path in files for each in declaration.finditer(path.read_text(encoding="utf-8"))]
    assert ROOT / "agentbus/cli/project/agent.py" in {path for path, _ in found}
    assert [f"{path.relative_to(ROOT)}: {each[0]}" for path, each in found if "package=" not in each[1]] == []
