"""An agent that talks with a strict server, for the tests of whole turns."""

import json
from contextlib import asynccontextmanager
from dataclasses import dataclass

from agentbus import Agent, Context, Node, on_start
from agentbus.conversations import Model
from agentbus.conversations.models._scripted_server import Fault, ScriptedServer
from agentbus.conversations.sessions import read_session

OUTAGE = Fault(status=503, headers={"x-should-retry": "false"})


def refusal(message, status=400, **more):
    return Fault(status=status, body=json.dumps({"error": {"message": message, **more}}))


def in_order(*answers):
    """A script that gives these answers, and then "fine"."""
    left = iter(answers)
    return lambda messages, tools: next(left, "fine")


def call(name, **arguments):
    return {"name": name, "arguments": arguments}


class Desk(Agent):
    @on_start
    async def begin(self, ctx):
        self.ctx = ctx


@dataclass
class Chat:
    ctx: Context
    model: Model
    server: ScriptedServer
    options: dict

    def session(self, name="anna"):
        return self.ctx.session(name, **self.options)

    async def ask(self, text, name="anna", **more):
        async with self.session(name) as session:
            return await self.model.ask(session, text, **more)

    async def add(self, *said):
        async with self.session() as session:
            await session.add(*said)

    async def stored(self, name="anna"):
        return await read_session(self.ctx.transport, self.ctx.realm, self.ctx.me, name)

    async def texts(self):
        return [each.text for each in await self.stored()]

    @property
    def sent(self):
        """The contents of the last request."""
        return [message["content"] for message in self.server.requests[-1]["messages"]]


@asynccontextmanager
async def chatting(script=None, *, shared=False, takes=0, session=None, asker=None, content=None, **options):
    """A chat with `Model(**options)`, which another node hosts if it is `shared`. The server `takes` so many words."""
    async with ScriptedServer(script, strict=True, context=takes) as server:
        model, desk = Model("any", url=server.url, **options), Desk()
        async with (
            Node("memory://chat", agents=[model] if shared else []),
            Node("memory://chat", agents=[desk], content=content),
        ):
            yield Chat(desk.ctx, Model(to="model", **asker or {}) if shared else model, server, session or {})
        assert not server.refused
