"""A command does not mistake a query that the broker has denied for an empty answer."""

import json
from argparse import Namespace

import pytest

from agentbus import Node
from agentbus.cli.commands._checkpoint import _check_stopped
from agentbus.errors import Unauthorized
from harness.nats_server import NatsServer
from tests.cli.commands import agentbus
from tests.runtime.test_dead_tasks import Counter

DENIED = {"admin": [], "viewer": ["$SRV.>", "default.why"], "no-stats": ["$SRV.STATS"]}


@pytest.fixture(scope="module")
def url_of(tmp_path_factory):
    users = [{"user": name, "password": "x", "permissions": {"publish": {"deny": DENIED[name]}}} for name in DENIED]
    server = NatsServer(tmp_path_factory.mktemp("server"), extra=f"authorization: {json.dumps({'users': users})}")
    server.start()
    yield lambda user: f"nats://{user}:x@{server.where}"
    server.stop()


@pytest.mark.parametrize(
    ("command", "user"),
    [
        ("ps", "viewer"),
        ("ps --json", "no-stats"),
        ("handlers a", "viewer"),
        ("why", "viewer"),
        ("call a Order {}", "viewer"),
        ("load a Order {} --pattern event", "viewer"),
    ],
)
async def test_denied_query_is_an_error(url_of, command, user):
    ended = await agentbus(*command.split(), "--url", url_of(user))
    assert (ended.status, ended.out, "Unauthorized" in ended.err) == (1, "", True), ended.err
    assert "bucket" not in ended.err or command == "why"


@pytest.mark.parametrize(("user", "subject"), [("viewer", "$SRV.PING"), ("no-stats", "$SRV.STATS")])
async def test_doctor_reports_what_it_could_not_check(url_of, user, subject):
    ended = await agentbus("doctor", "--url", url_of(user))
    assert (ended.status, subject in ended.out) == (1, True)


async def test_durable_name_is_listed_with_a_warning_and_is_not_removed(url_of):
    async with Node(url_of("admin"), agents=[Counter()]):
        listed = await agentbus("durable", "ls", "--url", url_of("viewer"))
        removed = await agentbus("durable", "rm", "counter", "--yes", "--url", url_of("viewer"))
    assert (listed.status, "counter" in listed.out, "$SRV.STATS" in listed.err) == (0, True, True)
    assert (removed.status, "$SRV.STATS" in removed.err) == (1, True)


async def test_restore_does_not_assume_that_the_agent_has_stopped(url_of):
    with pytest.raises(Unauthorized):
        await _check_stopped(Namespace(url=url_of("viewer"), realm="default", identity=None, agent="till"), "")
