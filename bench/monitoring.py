"""The costs of metrics and traces: ``python -m bench.monitoring``.

Both sides of each measurement run in this process, so its CPU time includes the sender, the handler and the export. The
collector is another process. The variants alternate for seven rounds, and each figure is the median of the rounds'
ratios.

The figures are a Prometheus scrape of 1,000 agents, the CPU time of a request with 1% or all of the traces sampled, and
the rate of live events with `Monitor` and `spans()`. Tracing makes requests more expensive even if few are sampled.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from statistics import median

from google.protobuf.wrappers_pb2 import StringValue
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor

from agentbus import Agent, Context, Node, on, rpc
from agentbus.monitoring import Monitor, spans
from agentbus.runtime._run_entry_point import on_best_loop

from ._harness.broker import broker

ROUNDS = 7
REQUESTS = 500
EVENTS = 30_000
COLLECTOR = """
from http.server import BaseHTTPRequestHandler, HTTPServer

class Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass

server = HTTPServer(("127.0.0.1", 0), Receiver)
print(server.server_port, flush=True)
server.serve_forever()
"""


class Echo(Agent):
    """Answers requests, and counts events."""

    def __init__(self) -> None:
        self.left, self.done = 0, asyncio.Event()

    @rpc(StringValue, StringValue)
    async def echo(self, text: StringValue, ctx: Context) -> StringValue:
        return text

    @on(StringValue, mailbox=EVENTS)
    async def count(self, text: StringValue, ctx: Context) -> None:
        self.left -= 1
        if not self.left:
            self.done.set()


@asynccontextmanager
async def exporting() -> AsyncGenerator[TracerProvider]:
    """Yield a provider that exports to a collector in another process."""
    process = await asyncio.create_subprocess_exec(sys.executable, "-c", COLLECTOR, stdout=asyncio.subprocess.PIPE)
    try:
        assert process.stdout is not None
        port = int(await process.stdout.readline())
        provider = TracerProvider(shutdown_on_exit=False)
        provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(f"http://127.0.0.1:{port}/v1/traces")))
        yield provider
        provider.shutdown()
    finally:
        process.kill()
        await process.wait()


async def scrape(url: str) -> tuple[float, int]:
    """Return the median seconds of a scrape of 1,000 agents over HTTP, and the number of series."""
    monitor, took_s, body = Monitor(port=0), list[float](), b""
    async with Node(url, agents={"monitor": monitor, **{f"echo-{number}": Echo() for number in range(1000)}}):
        for _ in range(ROUNDS):
            began_s = time.perf_counter()
            reader, writer = await asyncio.open_connection("127.0.0.1", int(monitor.url.rpartition(":")[2]))
            writer.write(b"GET /metrics HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n")
            body = (await reader.read()).partition(b"\r\n\r\n")[2]
            took_s.append(time.perf_counter() - began_s)
            writer.close()
    return median(took_s), sum(not line.startswith(b"#") for line in body.splitlines())


async def request_s(client: Node, provider: TracerProvider) -> float:
    """Return the CPU time of a request."""
    began_s = time.process_time()
    for _ in range(REQUESTS):
        await client.request(StringValue(), StringValue, to="echo")
    provider.force_flush()
    return (time.process_time() - began_s) / REQUESTS


async def events_per_s(client: Node, echo: Echo) -> float:
    """Return the live events that are sent and handled in a second of CPU time."""
    echo.left, event = EVENTS, StringValue()
    echo.done.clear()
    began_s = time.process_time()
    for _ in range(EVENTS):
        await client.publish(event)
    await asyncio.wait_for(echo.done.wait(), 60)
    return EVENTS / (time.process_time() - began_s)


def report(what: str, figure: str, reference: str, bar: str, met: bool) -> bool:
    """Print one row."""
    print(f"{what:34}{figure:34}{reference:24}{bar:28}{'met' if met else 'MISSED'}")
    return met


async def main() -> None:
    """Measure and print all figures. The exit status is 1 if one misses its bar."""
    os.environ["NO_PROXY"] = "127.0.0.1"
    requests: dict[float | None, list[float]] = {None: [], 0.01: [], 1.0: []}
    events: dict[float | None, list[float]] = {None: [], 1.0: []}
    async with broker() as server, exporting() as provider, AsyncExitStack() as stack:
        scrape_s, series = await scrape(server.url)
        pairs: dict[float | None, tuple[Node, Echo]] = {}
        for number, sample in enumerate(requests):
            echo, realm = Echo(), f"variant-{number}"
            agents = [echo] if sample is None else [echo, Monitor(port=0)]
            middleware = [] if sample is None else [spans(sample=sample, provider=provider)]
            await stack.enter_async_context(Node(server.url, realm=realm, agents=agents, middleware=middleware))
            pairs[sample] = await stack.enter_async_context(Node(server.url, realm=realm)), echo
        for _ in range(ROUNDS):
            for sample, found in requests.items():
                found.append(await request_s(pairs[sample][0], provider))
            for sample, found in events.items():
                found.append(await events_per_s(*pairs[sample]))

    def ratio(found: dict[float | None, list[float]], sample: float) -> float:
        return median(each / plain for each, plain in zip(found[sample], found[None], strict=True))

    figure = f"{scrape_s * 1000:.0f} ms, {series} series"
    within = scrape_s <= 0.1 and series <= 3000
    met = [report("a scrape of 1,000 agents", figure, "97 ms, 12,000 series", "<= 100 ms, <= 3,000 series", within)]
    for sample, reference, bar in ((0.01, 1.1, 1.3), (1.0, 1.6, 2.0)):
        times = ratio(requests, sample)
        figure = f"{times:.2f}x ({median(requests[None]) * 1e6:.0f} us without)"
        met.append(report(f"a request, {sample:.0%} sampled", figure, f"{reference}x", f"<= {bar}x", times <= bar))
    times = ratio(events, 1.0)
    figure = f"{times:.2f}x ({median(events[None]):,.0f}/s without)"
    met.append(report("live events, all switched on", figure, "1x", ">= 0.9x", times >= 0.9))
    if not all(met):
        sys.exit(1)


if __name__ == "__main__":
    on_best_loop(main())
