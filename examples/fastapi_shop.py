"""A shop with FastAPI: a JSON endpoint, server-sent events, a database pool, and a test that replaces the database.

Create a table `prices` with the columns `item` (text) and `cents` (integer), and start the server:

    pip install fastapi uvicorn 'sqlalchemy[asyncio]' asyncpg aiosqlite httpx2
    export DATABASE_URL=postgresql+asyncpg://localhost/shop
    uvicorn examples.fastapi_shop:create_app --factory --workers 4 --timeout-graceful-shutdown 10

The agent opens its pool in a `@lifespan`. A behavior handles one request at a time by default, so `order` sets its
`concurrency` to the size of the pool.

`bus_error` turns agentbus errors into HTTP statuses. A streaming response has already sent its status, so `offers`
sends an error as an event. A browser's `EventSource` reconnects whenever a response ends, which would repeat the
search. The page must therefore call `close()` when the event `done` arrives. When a slow client disconnects, FastAPI
may log a `BrokenResourceError`, which is harmless.

`test_shop` needs no running service, because it uses SQLite and `memory://`. It uses `TestClient` in a `with` block.
Otherwise the client would not run the lifespan, and the application would have no node.
"""

import os
import sqlite3
from collections.abc import AsyncIterable, AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Annotated, Any

from fastapi import APIRouter, Depends, FastAPI, Query, Request
from fastapi.responses import JSONResponse
from fastapi.sse import EventSourceResponse, ServerSentEvent
from fastapi.testclient import TestClient
from pydantic import BaseModel, Field
from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine

from agentbus import Agent, AgentBusError, Context, Message, Node, from_dict, lifespan, rpc, to_dict
from agentbus.errors import Refused


class Order(Message, package="shop"):
    item: str
    quantity: int


class Receipt(Message, package="shop"):
    item: str
    cents: int


class Search(Message, package="shop"):
    max_cents: int


class Offer(Message, package="shop"):
    item: str
    cents: int


class Shop(Agent):
    def __init__(self, database_url: str) -> None:
        self.database_url = database_url

    @lifespan
    async def database(self, ctx: Context) -> AsyncIterator[None]:
        self.pool = create_async_engine(self.database_url, pool_size=10, pool_pre_ping=True)
        try:
            yield
        finally:
            await self.pool.dispose()

    @rpc(Order, Receipt, concurrency=10)
    async def order(self, order: Order, ctx: Context) -> Receipt:
        async with self.pool.connect() as connection:
            cents = await connection.scalar(text("SELECT cents FROM prices WHERE item = :item"), {"item": order.item})
        if cents is None:
            raise Refused(f"We do not sell {order.item}.")
        return Receipt(item=order.item, cents=cents * order.quantity)

    @rpc(Search, Offer)
    async def search(self, search: Search, ctx: Context) -> AsyncIterator[Offer]:
        query = text("SELECT item, cents FROM prices WHERE cents <= :limit ORDER BY cents")
        async with self.pool.connect() as connection:
            rows = await connection.execute(query, {"limit": search.max_cents})
        for item, cents in rows:  # The connection is back in the pool, so a slow reader cannot hold it.
            yield Offer(item=item, cents=cents)


routes = APIRouter()


def create_app(database_url: str | None = None, bus_url: str | None = None) -> FastAPI:
    @asynccontextmanager
    async def bus(app: FastAPI) -> AsyncIterator[None]:
        shop = Shop(database_url or os.environ["DATABASE_URL"])
        async with Node(bus_url, agents=[shop]) as app.state.node:  # Without a URL, the node reads AGENTBUS_URL.
            yield

    app = FastAPI(lifespan=bus, exception_handlers={AgentBusError: bus_error})
    app.include_router(routes)
    return app


async def bus_error(request: Request, error: AgentBusError) -> JSONResponse:
    if isinstance(error, Refused):
        return JSONResponse({"detail": str(error)}, status_code=409)
    return JSONResponse({"detail": type(error).__name__}, status_code=503 if error.retryable else 502)


def current_node(request: Request) -> Node:
    return request.app.state.node


Bus = Annotated[Node, Depends(current_node)]


class OrderBody(BaseModel):
    item: str = Field(max_length=100)
    quantity: int = Field(default=1, ge=1, le=1000)


@routes.post("/orders")
async def place_order(body: OrderBody, node: Bus) -> dict[str, Any]:
    return to_dict(await node.request(from_dict(Order, body), Receipt, to="shop"))


async def found_offers(
    max_cents: Annotated[int, Query(ge=0, le=10**9)], node: Bus
) -> AsyncIterator[AsyncIterable[Offer]]:
    async with node.stream(Search(max_cents=max_cents), Offer, to="shop") as reply:
        yield reply


@routes.get("/offers", response_class=EventSourceResponse)
async def offers(reply: Annotated[AsyncIterable[Offer], Depends(found_offers)]) -> AsyncIterator[ServerSentEvent]:
    try:
        async for offer in reply:
            yield ServerSentEvent(data=to_dict(offer))
    except AgentBusError as error:  # The status 200 has already been sent, so the error becomes an event.
        yield ServerSentEvent(event="failed", data={"error": type(error).__name__, "retryable": error.retryable})
    else:
        yield ServerSentEvent(event="done", data={})


def test_shop(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database, database:
        database.execute("CREATE TABLE prices (item TEXT PRIMARY KEY, cents INTEGER)")
        database.executemany("INSERT INTO prices VALUES (?, ?)", [("tea", 300), ("cake", 450), ("boat", 90_000)])

    with TestClient(create_app(f"sqlite+aiosqlite:///{tmp_path / 'shop.db'}", "memory://test")) as client:
        assert client.post("/orders", json={"item": "tea", "quantity": 2}).json() == {"item": "tea", "cents": 600}
        assert client.post("/orders", json={"item": "coal"}).status_code == 409

        lines = client.get("/offers", params={"max_cents": 500}).text.splitlines()
        assert [line for line in lines if line] == [
            'data: {"item": "tea", "cents": 300}',
            'data: {"item": "cake", "cents": 450}',
            "event: done",
            "data: {}",
        ]
