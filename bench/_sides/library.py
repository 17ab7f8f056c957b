"""An agent (arguments: URL), or a Starlette application that calls this agent (arguments: URL PORT)."""

from __future__ import annotations

import sys

import uvicorn
import uvloop
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.routing import Route

from agentbus import Agent, Context, Message, Node, field, from_dict, rpc, run, to_dict

PATH = "/agents/library/stock"


class Rating(Message, package="library"):
    name: str
    score: float


class Book(Message, package="library"):
    title: str
    values: list[float] = field(default_factory=list[float])
    rows: list[Rating] = field(default_factory=list[Rating])


class Library(Agent):
    @rpc(Book, Book, concurrency=64)
    async def stock(self, book: Book, ctx: Context) -> Book:
        return Book(title=book.title)


async def serve(url: str, port: int) -> None:
    async def stock(request: Request) -> JSONResponse:
        return JSONResponse(to_dict(await node.request(from_dict(Book, await request.json()), Book, to="library")))

    async with Node(url) as node:
        app = Starlette(routes=[Route(PATH, stock, methods=["POST"])])
        await uvicorn.Server(uvicorn.Config(app, host="127.0.0.1", port=port, log_level="error")).serve()


if __name__ == "__main__":
    if len(sys.argv) > 2:
        uvloop.run(serve(sys.argv[1], int(sys.argv[2])))
    else:
        run(Library(), url=sys.argv[1])
