"""Checks that chats stay apart, and that restarts cut no answer silently: python -m bench.gateways_chats

Two gateway processes run behind nginx with the configuration of the guide, so `nginx` must be on the PATH. The clients
use the official OpenAI SDK with its default retries, and share one API key.

None of 200 concurrent chats may receive text from another chat. During 20 rolling restarts under 50 streaming clients,
some answers end with an error, but none may be silently truncated, and no tool call may run twice.

``make test ARGS="-k twenty_users"`` checks that 20 users behind one key, who use the same session name through two
gateways, each get their own session, tasks and budget.
"""

from __future__ import annotations

import asyncio
import logging
import random
import re
import sys
import tempfile
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from hashlib import sha256
from itertools import count
from pathlib import Path
from typing import Any

import httpx
from openai import AsyncOpenAI, OpenAIError

from agentbus import Agent, Context, Node, rpc
from agentbus.conversations import Ask, Model, Part, tool
from harness.nginx import nginx

from ._harness.broker import nats_server
from .gateways import free_port, started

CHATS, CLIENTS, RESTARTS = 200, 50, 20
KEY = "the-shared-key"
DRAIN_S = 2
WORD_S = 0.1
LONGEST = 40
"""The most words of an answer. The longer answers outlast the drain of a stopping gateway."""


def call(name: str, arguments: str) -> dict[str, Any]:
    return {"id": "1", "type": "function", "function": {"name": name, "arguments": arguments}}


def words(number: int) -> list[str]:
    return [f"w{each} " for each in range(number)]


async def scripted(messages: list[dict[str, Any]], tools: object) -> AsyncIterator[Any]:
    last = messages[-1]["content"]
    if last == "Open a ticket":
        yield call("open_ticket", "{}")
    elif last.startswith("ticket of"):
        yield "I have opened a ticket."
    elif last.startswith("Order"):
        yield call("order", f'{{"item": "{last}"}}')
    elif last.startswith("Done"):
        for word in words(int(last.split()[-1])):
            await asyncio.sleep(WORD_S)
            yield word
    else:
        yield " ".join(message["content"] or "" for message in messages)


class Desk(Agent):
    """Opens tickets, places orders, and otherwise repeats everything that its model receives."""

    reads_history = True
    model = Model(scripted)

    def __init__(self, orders: Counter[str]) -> None:
        self.orders = orders

    @tool
    async def open_ticket(self, ctx: Context) -> str:
        """Opens a ticket. Only the trace shows whose ticket it is, so that the chats' messages stay equal."""
        return f"ticket of chat-{int(ctx.trace.split('-')[1], 16)}"

    @tool
    async def order(self, item: str) -> str:
        """Places an order."""
        self.orders[item] += 1
        return f"Done: {item}"

    @rpc(Ask, Part, concurrency=CHATS)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text, tools=[self.open_ticket, self.order]):
                yield part


class DurableDesk(Desk):
    @rpc(Ask, Part, concurrency=CHATS, durable=True)
    async def chat(self, ask: Ask, ctx: Context) -> AsyncIterator[Part]:
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text, tools=[self.open_ticket, self.order]):
                yield part


AGENTS = ("desk", "durable-desk")


class GatewayProcess:
    def __init__(self, url: str, clients: Path) -> None:
        self.port = free_port()
        self._options = ("--url", url, "--port", self.port, "--clients", clients, "--drain", DRAIN_S)
        self._running = AsyncExitStack()

    async def start(self) -> None:
        await self._running.enter_async_context(started("agentbus", "gateway", *AGENTS, *self._options))
        async with asyncio.timeout(90), httpx.AsyncClient() as http:
            while True:
                with suppress(httpx.HTTPError):
                    (await http.get(f"http://127.0.0.1:{self.port}/healthz")).raise_for_status()
                    return
                await asyncio.sleep(0.2)

    async def stop(self) -> None:
        await self._running.aclose()


async def chats_that_begin_alike(client: AsyncOpenAI, *, named: bool) -> bool:
    """All chats send the same first message, and only continue when all have received the same first answer."""
    barrier = asyncio.Barrier(CHATS)

    async def chat(number: int) -> tuple[bool, bool]:
        headers = {"traceparent": f"00-{number:032x}-{number:016x}-00"}
        headers |= {"X-Chat-Id": f"id-{number}"} if named else {}
        messages: list[Any] = []
        answer = ""
        for question in ("Open a ticket", "Which ticket is mine?", f"This is chat-{number}. What do you know?"):
            await barrier.wait()
            messages.append({"role": "user", "content": question})
            reply = await client.chat.completions.create(
                model=AGENTS[number % 2], messages=messages, extra_headers=headers
            )
            answer = reply.choices[0].message.content or ""
            messages.append({"role": "assistant", "content": answer})
        mentioned = {name for message in messages for name in re.findall(r"chat-(\d+)", message["content"])}
        return mentioned != {str(number)}, "ticket of" in answer

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(chat(number)) for number in range(1, CHATS + 1)]
    foreign, remembered = map(sum, zip(*(task.result() for task in tasks), strict=True))
    print(
        f"{CHATS} chats {'with' if named else 'without'} the chat header: {foreign} have foreign text (bar: 0), "
        f"{remembered} see an earlier tool result (expected: {CHATS if named else 0})"
    )
    return (foreign, remembered) == (0, CHATS if named else 0)


async def ending_of(client: AsyncOpenAI, number: int, length: int) -> str:
    text, finished = "", False
    try:
        stream = await client.chat.completions.create(
            model=AGENTS[number % 2], messages=[{"role": "user", "content": f"Order {number} {length}"}], stream=True
        )
        async for chunk in stream:
            text += chunk.choices[0].delta.content or ""
            finished = chunk.choices[0].finish_reason == "stop"
    except OpenAIError as error:
        return f"{type(error).__name__} {'after some text' if text else 'without text'}"
    return "whole" if finished and text == "".join(words(length)) else "cut"


async def rolling_restarts(client: AsyncOpenAI, gateways: list[GatewayProcess], orders: Counter[str]) -> bool:
    endings, numbers, rng, done = Counter[str](), count(), random.Random(1), asyncio.Event()

    async def keep_asking() -> None:
        while not done.is_set():
            async with asyncio.timeout(120):
                endings[await ending_of(client, next(numbers), rng.randint(1, LONGEST))] += 1

    async with asyncio.TaskGroup() as group:
        for _ in range(CLIENTS):
            group.create_task(keep_asking())
        for number in range(RESTARTS):
            await asyncio.sleep(2)
            await gateways[number % 2].stop()
            await gateways[number % 2].start()
            print(f"restart {number + 1} of {RESTARTS}: {endings.total()} answers so far", file=sys.stderr)
        done.set()
    whole, cut, twice = endings.pop("whole", 0), endings.pop("cut", 0), sum(runs > 1 for runs in orders.values())
    print(
        f"{RESTARTS} restarts, {CLIENTS} streaming clients: {whole} answers are whole, {endings.total()} end with an "
        f"error, {cut} are cut without an error (bar: 0); of {len(orders)} tool calls, {twice} ran twice (bar: 0)"
    )
    for ending, times in endings.most_common():
        print(f"  {times} x {ending}")
    return whole > 0 and cut == twice == 0


async def main(folder: Path) -> int:
    clients, orders = folder / "clients.toml", Counter[str]()
    clients.write_text(f'[clients.web]\nkey_sha256 = "{sha256(KEY.encode()).hexdigest()}"\n')
    async with AsyncExitStack() as stack:
        url = await stack.enter_async_context(nats_server())
        await stack.enter_async_context(Node(url, agents=[Desk(orders), DurableDesk(orders)]))
        gateways = [GatewayProcess(url, clients) for _ in range(2)]
        for gateway in gateways:
            stack.push_async_callback(gateway.stop)
            await gateway.start()
        proxy = await stack.enter_async_context(nginx(folder, [gateway.port for gateway in gateways]))
        client = await stack.enter_async_context(AsyncOpenAI(base_url=f"{proxy}/v1", api_key=KEY))
        passed = [await chats_that_begin_alike(client, named=named) for named in (False, True)]
        passed.append(await rolling_restarts(client, gateways, orders))
    return int(not all(passed))


if __name__ == "__main__":
    logging.basicConfig(level=logging.WARNING)
    with tempfile.TemporaryDirectory() as temporary:
        sys.exit(asyncio.run(main(Path(temporary))))
