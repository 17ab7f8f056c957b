"""Agents with turns, tools, a model, jobs and durable events, and the clients that the monitoring tests share."""

import asyncio
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

from google.protobuf.wrappers_pb2 import Int64Value, StringValue
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from agentbus import Agent, Backoff, cooperative, on, rpc
from agentbus.conversations import Ask, Model, Part, tool
from agentbus.conversations._chat_types import Usage


async def scripted(messages, tools):
    question = next(message["content"] for message in reversed(messages) if message["role"] == "user")
    if question == "crash":
        raise ValueError("the model says something private")
    if messages[-1]["role"] == "tool":
        yield "Here it is."
    else:
        yield {"id": "1", "type": "function", "function": {"name": "lookup", "arguments": f'{{"query": "{question}"}}'}}
    yield Usage(1000, 100)


class Library(Agent):
    @tool(timeout_s=30.0)
    async def lookup(self, query: str) -> str:
        """Finds books."""
        if query == "slow":
            await asyncio.Event().wait()
        if query == "broken":
            raise KeyError("a private shelf")
        return "a private book"


class Assistant(Agent):
    model = Model(scripted, price=(250, 1000))

    @rpc(Ask, Part, durable=True)
    async def chat(self, ask, ctx):
        async with ctx.session(ask.session) as session:
            async for part in self.model.talk(session, ask.text, tools=ctx.tools("library")):
                yield part


class Clerk(Agent):
    @rpc(StringValue, StringValue)
    async def take(self, order, ctx):
        if order.value.startswith("fail"):
            raise ValueError(order.value)
        if order.value == "all":
            await ctx.publish(Int64Value(value=1), durable=True)
            await ctx.delegate(Int64Value(value=2), Int64Value)
        elif order.value:
            return await ctx.request(StringValue(), StringValue, to=order.value)
        return StringValue(value=ctx.trace)


class Packer(Agent):
    @on(Int64Value, durable="packer", mailbox=2, backoff=Backoff(first_s=600.0, max_s=600.0))
    async def pack(self, parcel, ctx):
        if parcel.value < 0:
            raise ValueError("no such parcel")
        if parcel.value > 1:
            await asyncio.Event().wait()


class Accountant(Agent):
    @on(Int64Value, durable="books")
    async def book(self, parcel, ctx):
        pass


class Courier(Agent):
    @cooperative(Int64Value, Int64Value)
    async def deliver(self, job, ctx):
        return job

    @deliver.cost
    def distance(self, job):
        return 1.0


async def chat(node, text, session="anna"):
    async with node.stream(Ask(text=text, session=session), Part, to="assistant") as answer:
        return "".join([part.text async for part in answer])


async def get(url, path, host=None):
    """Return the status and the body of a GET request."""
    address, port = url.removeprefix("http://").split(":")
    reader, writer = await asyncio.open_connection(address, int(port))
    writer.write(f"GET {path} HTTP/1.1\r\nHost: {host or address}:{port}\r\nConnection: close\r\n\r\n".encode())
    head, _, body = (await reader.read()).decode().partition("\r\n\r\n")
    writer.close()
    await writer.wait_closed()
    return int(head.split()[1]), body


@contextmanager
def collector():
    """Receive OTLP over HTTP. Yield the address, and the list to which the decoded spans are added."""
    received = []

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self):
            request = ExportTraceServiceRequest.FromString(self.rfile.read(int(self.headers["Content-Length"])))
            received.extend(
                span for each in request.resource_spans for scope in each.scope_spans for span in scope.spans
            )
            self.send_response(200)
            self.send_header("Content-Length", "0")
            self.end_headers()

        def log_message(self, *_):
            pass

    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", received
        finally:
            server.shutdown()
