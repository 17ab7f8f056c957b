"""The spans of `spans`, decoded from the OTLP that a collector receives."""

import asyncio
import logging
import signal

import pytest
from google.protobuf.wrappers_pb2 import BoolValue, StringValue
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor

from agentbus import Agent, DeadlineExceeded, HandlerFailed, Node, on, rpc
from agentbus.conversations import Ask, Model, Part
from agentbus.errors import ConfigurationError
from agentbus.monitoring import spans
from harness.nats_server import NatsServer, free_port
from harness.waiting import until
from tests.cli.commands import end, environment, line_with, running
from tests.monitoring.shop import Accountant, Assistant, Clerk, Courier, Library, Packer, chat, collector
from tests.virtual_loop import run_virtually

TRACE, PARENT = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"


@pytest.fixture
def provider():
    """A provider whose method `exported` returns the spans that have reached a collector."""
    with collector() as (address, received):
        made = TracerProvider(shutdown_on_exit=False)
        made.add_span_processor(BatchSpanProcessor(OTLPSpanExporter(f"{address}/v1/traces")))
        made.exported = lambda: made.force_flush() and received
        yield made
        made.shutdown()


def edges(found):
    """Return the name of each span with the name of its parent. The spans must form one trace with distinct ids."""
    names = {span.span_id: span.name for span in found}
    assert len(names) == len(found)
    assert len({span.trace_id for span in found}) == 1
    return sorted((span.name, names.get(span.parent_span_id, span.parent_span_id.hex())) for span in found)


def attributes(span):
    return {each.key: getattr(each.value, each.value.WhichOneof("value")) for each in span.attributes}


async def test_requests_durable_events_and_jobs_form_one_trace(url, provider):
    traced = [spans(provider=provider)]
    others = {"first": Packer(), "second": Accountant(), "courier": Courier()}
    async with Node(url, agents=[Clerk()], middleware=traced) as node, Node(url, agents=others, middleware=traced):
        reply = await node.request(StringValue(value="all"), StringValue)
        await until(lambda: len(provider.exported()) == 4)
    assert edges(provider.exported()) == [
        ("process clerk.take", ""),
        ("process courier.deliver", "process clerk.take"),
        ("process first.pack", "process clerk.take"),
        ("process second.book", "process clerk.take"),
    ]
    (root,) = [span for span in provider.exported() if not span.parent_span_id]
    assert reply.value == f"00-{root.trace_id.hex()}-{root.span_id.hex()}-01"
    assert attributes(root).items() >= {"messaging.system": "nats", "messaging.operation.type": "process"}.items()


@pytest.mark.parametrize("content", [False, True])
async def test_a_turn_has_spans_for_its_model_and_tools(url, provider, content):
    traced = [spans(provider=provider, content=content)]
    async with (
        Node(url, agents=[Library()], middleware=traced),
        Node(url, agents=[Assistant()], middleware=traced) as node,
    ):
        await chat(node, "private")
    found = provider.exported()
    assert edges(found) == [
        ("chat scripted", "invoke_agent assistant"),
        ("chat scripted", "invoke_agent assistant"),
        ("execute_tool lookup", "process library.call_tool"),
        ("invoke_agent assistant", "process assistant.chat"),
        ("process assistant.chat", ""),
        ("process assistant.chat", "process assistant.chat"),
        ("process library.call_tool", "process assistant.chat"),
        ("process library.find_tools", "process assistant.chat"),
    ]
    model = attributes(next(span for span in found if span.name == "chat scripted"))
    assert model.items() >= {"gen_ai.usage.input_tokens": 1000, "gen_ai.conversation.id": "anna"}.items()
    with_texts = {span.name for span in found if b"private" in span.SerializeToString()}
    assert with_texts == ({"chat scripted", "execute_tool lookup"} if content else set())


async def test_a_failure_has_its_type_but_not_its_text(url, provider):
    async with Node(url, agents=[Clerk()], middleware=[spans(provider=provider)]) as node:
        with pytest.raises(HandlerFailed):
            await node.request(StringValue(value="fail in private"), StringValue)
    (span,) = provider.exported()
    assert (span.status.code, attributes(span)["error.type"]) == (2, "ValueError")
    assert b"private" not in span.SerializeToString()


async def test_frames_carry_no_traceparent_and_nodes_sample_the_same_traces(url, provider):
    frames = []
    async with (
        Node(url, agents={"a": Clerk()}, middleware=[spans(provider=provider, sample=0.5)]) as node,
        Node(url, agents={"b": Clerk()}, middleware=[spans(provider=provider, sample=0.5)]),
    ):
        node.transport.subscribe("default.to.b.*", lambda _subject, body, *_: frames.append(body))
        traces = [(await node.request(StringValue(value="b"), StringValue, to="a")).value for _ in range(100)]
    sampled = [trace[3:35] for trace in traces if trace.endswith("-01")]
    assert 0 < len(sampled) < 100
    assert sorted(span.trace_id.hex() for span in provider.exported()) == sorted(sampled * 2)
    assert len(frames) == 100
    assert not any(trace[3:35].encode() in frame for trace, frame in zip(traces, frames, strict=True))


@pytest.mark.parametrize(("flags", "sample"), [("01", 0.0), ("00", 1.0)])
async def test_an_incoming_traceparent_decides_for_its_chain(url, provider, flags, sample):
    agents = {"a": Clerk(), "b": Clerk()}
    async with Node(url, agents=agents, middleware=[spans(provider=provider, sample=sample)]) as node:
        await node.with_trace(f"00-{TRACE}-{PARENT}-{flags}").request(StringValue(value="b"), StringValue, to="a")
    if flags == "00":
        assert provider.exported() == []
    else:
        assert edges(provider.exported()) == [("process a.take", PARENT), ("process b.take", "process a.take")]
        assert provider.exported()[0].trace_id.hex() == TRACE


@pytest.mark.parametrize("live_events", [False, True])
async def test_live_events_get_spans_on_request_and_other_libraries_are_children(url, provider, live_events):
    handled = []

    class Reader(Agent):
        @on(BoolValue)
        async def hear(self, event, ctx):
            with provider.get_tracer("database").start_as_current_span("SELECT"):
                handled.append(event)

    async with Node(url, agents=[Reader()], middleware=[spans(provider=provider, live_events=live_events)]) as node:
        await node.publish(BoolValue())
        await until(lambda: handled)
    with_span = [("SELECT", "process reader.hear"), ("process reader.hear", "")]
    assert edges(provider.exported()) == (with_span if live_events else [("SELECT", "")])


async def endless(messages, tools):
    while True:
        yield "and so on "
        await asyncio.sleep(0)


async def test_spans_end_without_errors_when_the_reader_leaves(url, provider, caplog):
    class Talker(Agent):
        model = Model(endless)

        @rpc(Ask, Part)
        async def chat(self, ask, ctx):
            async with ctx.session(ask.session) as session:
                async for part in self.model.talk(session, ask.text):
                    yield part

    async with Node(url, agents=[Talker()], middleware=[spans(provider=provider)]) as node:
        async with node.stream(Ask(text="go"), Part, to="talker") as answer:
            await anext(answer)
        await until(lambda: len(provider.exported()) == 3)
    assert [span.status.code for span in provider.exported()] == [0, 0, 0]
    assert [record for record in caplog.records if record.levelno >= logging.WARNING] == []


def test_an_invalid_sample_is_refused():
    with pytest.raises(ConfigurationError, match="fraction from 0 to 1"):
        spans(sample=10)


@pytest.mark.slow
async def test_run_traces_across_processes_if_the_environment_names_a_collector(tmp_path, provider):
    server = NatsServer(tmp_path).start()

    def clerk(name, endpoint):
        variables = {**environment(), "OTEL_EXPORTER_OTLP_ENDPOINT": endpoint, "OTEL_BSP_SCHEDULE_DELAY": "50"}
        return running("run", f"{name}=tests.monitoring.shop:Clerk", "--url", server.url, env=variables)

    try:
        with collector() as (address, received):
            async with (
                clerk("b", address) as watched,
                clerk("c", f"http://127.0.0.1:{free_port()}") as without_collector,
                Node(server.url, agents={"a": Clerk()}, middleware=[spans(provider=provider)]) as node,
            ):
                for process in (watched, without_collector):
                    await line_with(process.stderr, "node started")
                await node.request(StringValue(value="b"), StringValue, to="a")
                await node.request(StringValue(), StringValue, to="c")
                await until(lambda: received)
                assert (await end(without_collector, signal.SIGTERM)).status == 0
    finally:
        server.kill()
    assert edges([*provider.exported(), *received]) == [("process a.take", ""), ("process b.take", "process a.take")]


def test_a_handler_that_times_out_has_a_span_with_an_error(provider):
    async def scenario() -> None:
        class Stuck(Agent):
            @rpc(StringValue, StringValue)
            async def wait(self, text, ctx):
                await asyncio.Event().wait()

        async with Node("memory://", agents=[Stuck()], middleware=[spans(provider=provider)]) as node:
            with pytest.raises(DeadlineExceeded):
                await node.request(StringValue(), StringValue, timeout_s=0.3)
        (span,) = provider.exported()
        assert (span.status.code, attributes(span)["error.type"]) == (span.status.STATUS_CODE_ERROR, "DeadlineExceeded")

    run_virtually(scenario())
