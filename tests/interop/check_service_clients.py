"""The errors of gRPC, botocore and Stripe are classified correctly. Run ``make databases``."""

import asyncio
import json
from contextlib import asynccontextmanager, closing

import botocore.config
import botocore.session
import grpc
import pytest
import stripe

from agentbus._support._failure_classification import classify
from agentbus._support._repeatable_errors import never_began
from agentbus._support._unknown_outcomes import may_have_had_effect
from harness.nats_server import free_port
from tests.support.failure_kinds import BUG, OUTAGE, raises_kind, raises_mistake

NO_PROXY = [("grpc.enable_http_proxy", 0)]


@pytest.fixture(autouse=True)
def no_proxy(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")


@pytest.fixture
async def grpc_server():
    async def fail(code, context):
        if code == b"hang":
            await asyncio.Event().wait()
        await context.abort(grpc.StatusCode[code.decode()], "no")

    methods = {"Charge": grpc.unary_unary_rpc_method_handler(fail)}
    server = grpc.aio.server(handlers=[grpc.method_handlers_generic_handler("bank", methods)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    yield f"127.0.0.1:{port}"
    await server.stop(0)


async def call_async(address, body, timeout_s=30.0):
    async with grpc.aio.insecure_channel(address, NO_PROXY) as channel:
        await channel.unary_unary("/bank/Charge")(body, timeout=timeout_s)


async def call_blocking(address, body, timeout_s=30.0):
    with grpc.insecure_channel(address, NO_PROXY) as channel:
        await asyncio.to_thread(channel.unary_unary("/bank/Charge"), body, timeout=timeout_s)


@pytest.mark.parametrize("call", [call_async, call_blocking])
async def test_grpc_errors(grpc_server, call):
    for code in (b"UNAVAILABLE", b"RESOURCE_EXHAUSTED", b"ABORTED", b"INTERNAL"):
        with raises_kind(OUTAGE):
            await call(grpc_server, code)
    for code in (b"INVALID_ARGUMENT", b"NOT_FOUND", b"FAILED_PRECONDITION", b"PERMISSION_DENIED"):
        with raises_mistake() as rejected:
            await call(grpc_server, code)
        assert not may_have_had_effect(rejected.value)
    for body in (b"UNKNOWN", b"CANCELLED", bytes(5 << 20)):
        with raises_kind(BUG) as unclear:
            await call(grpc_server, body)
        assert classify(unclear.value).unrecognized
        assert may_have_had_effect(unclear.value)
    with raises_kind(OUTAGE, "DEADLINE_EXCEEDED") as late:
        await call(grpc_server, b"hang", 0.2)
    assert may_have_had_effect(late.value)
    with raises_kind(OUTAGE, "UNAVAILABLE"):
        await call(f"127.0.0.1:{free_port()}", b"")


@asynccontextmanager
async def http_server(status, body):
    """Yield the URL of a server that always gives one response. Without a status, it closes each connection."""

    async def serve(reader, writer):
        headers = await reader.readuntil(b"\r\n\r\n")
        await reader.readexactly(int(headers.lower().partition(b"content-length:")[2].split()[0]))
        if status:
            content = json.dumps(body).encode()
            writer.write(b"HTTP/1.1 %d No\r\nConnection: close\r\n" % status)
            writer.write(b"Content-Length: %d\r\n\r\n%s" % (len(content), content))
        writer.close()

    port = free_port()
    async with await asyncio.start_server(serve, "127.0.0.1", port):
        yield f"http://127.0.0.1:{port}"


def call_aws(url):
    # With explicit credentials, region and defaults, botocore does not look for a metadata service.
    config = botocore.config.Config(retries={"total_max_attempts": 1}, defaults_mode="legacy", proxies={})
    login = {"aws_access_key_id": "none", "aws_secret_access_key": "none", "region_name": "eu-west-1"}
    session = botocore.session.Session()
    with closing(session.create_client("dynamodb", endpoint_url=url, config=config, **login)) as client:
        client.put_item(TableName="orders", Item={"id": {"S": "1"}})


def call_stripe(url):
    client = stripe.StripeClient("sk_test_none", base_addresses={"api": url}, max_network_retries=0)
    client.v1.charges.create({"amount": 900})


@pytest.mark.parametrize(
    ("call", "status", "body", "is_outage"),
    [
        (call_aws, 500, {"__type": "InternalServerError"}, True),
        (call_aws, 503, {}, True),
        (call_aws, 400, {"__type": "ProvisionedThroughputExceededException"}, True),
        (call_aws, 400, {"__type": "ThrottlingException"}, True),
        (call_aws, 400, {"__type": "TransactionConflictException"}, True),
        (call_aws, 400, {"__type": "ConditionalCheckFailedException"}, False),
        (call_aws, None, None, True),
        (call_stripe, 500, {"error": {"type": "api_error"}}, True),
        (call_stripe, 429, {"error": {"type": "rate_limit_error"}}, True),
        (call_stripe, 402, {"error": {"type": "card_error"}}, False),
        (call_stripe, None, None, True),
    ],
)
async def test_response_of_a_service(call, status, body, is_outage):
    async with http_server(status, body) as url:
        with raises_kind(OUTAGE) if is_outage else raises_mistake() as failed:
            await asyncio.to_thread(call, url)
    assert may_have_had_effect(failed.value) is is_outage
    assert not never_began(failed.value)


@pytest.mark.parametrize("call", [call_aws, call_stripe])
def test_refused_connection_is_an_outage(call):
    with raises_kind(OUTAGE) as refused:
        call(f"http://127.0.0.1:{free_port()}")
    assert never_began(refused.value) or call is call_stripe
