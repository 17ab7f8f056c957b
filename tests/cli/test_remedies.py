"""The remedies of `doctor` work as they are printed, lose nothing, and rest on figures that agree."""

import re
import shlex
from contextlib import suppress

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Context, Node, StreamLimits, on
from agentbus._inspection._uplinks import uplink_status
from agentbus.cli._main import parse
from agentbus.cli.commands._doctor import _connection_options
from agentbus.errors import StorageFailed, StorageFull
from agentbus.messaging._sites._site_placement import locate
from agentbus.transports._extensions import extensions_of
from harness.site_network import SiteNetwork
from harness.waiting import poll_until

from .commands import agentbus

pytestmark = pytest.mark.slow

SIZE = 1 << 20
EVENT = StringValue(value="x" * 20_000)


class Books(Agent):
    @on(StringValue, durable="books")
    async def book(self, event: StringValue, ctx: Context) -> None: ...


async def fill(node, subject, count):
    """Store events without the checks of `publish`, as a program in another language does."""
    with suppress(StorageFailed, StorageFull):
        for number in range(count):
            await node.transport.store(subject, EVENT.SerializeToString(), message_id=str(number))


async def log_with_backlog(url, realm, *, lent=1.0, events=45, letters=0):
    async with Node(url, realm=realm, agents=[Books()], durable=StreamLimits(max_bytes=SIZE)):
        pass
    async with Node(url, realm=realm, durable=StreamLimits(max_bytes=SIZE)) as node:
        await extensions_of(node.transport).lend_room(node.streams.log, lent)
        await fill(node, node.subjects.durable("google.protobuf.StringValue"), events)
        await fill(node, f"{realm}.dead.books", letters)


async def findings(*link):
    return (await agentbus("doctor", "--json", *link)).objects


def about(text, found):
    (finding,) = [each for each in found if text in each["problem"]]
    return finding


async def test_full_dead_letter_queue_is_retried_first_with_a_command_that_reaches_the_same_broker(server, realm):
    await log_with_backlog(server.url, realm, letters=60)
    found = await findings("--url", server.url, "--realm", realm)

    for problem in ("_dead is nearly full", "are filling"):
        first_command = re.findall("`(.+?)`", about(problem, found)["remedy"])[0]
        assert shlex.split(first_command) == f"agentbus dead retry --all --realm {realm} --url {server.url}".split()
    assert "elete" not in about("_dead is nearly full", found)["remedy"]
    assert about("_log is nearly full", found)["remedy"].startswith("Enlarge")


@pytest.mark.parametrize(("lent", "events"), [(1.0, 47), (1.5625, 74), (1.5625, 47)])
async def test_usage_of_a_log_refers_to_the_size_that_was_set(server, realm, lent, events):
    await log_with_backlog(server.url, realm, lent=lent, events=events)
    found = await findings("--url", server.url, "--realm", realm)

    of_stream, of_reader = about("_log is nearly full", found), about("are filling", found)
    shares = [int(re.findall(r"(\d+)%", each["problem"])[0]) for each in (of_stream, of_reader)]
    assert shares == pytest.approx([100 * events * 20_100 / SIZE] * 2, abs=1)
    assert f"of its {SIZE:,} bytes" in of_stream["problem"]
    assert ("only handlers" in of_stream["problem"]) == (lent > 1)
    assert "dead retry" not in of_reader["remedy"]


@pytest.mark.parametrize(
    ("words", "options"),
    [
        (["--realm", "prod"], ""),
        (["--url", "nats://ann:secret@127.0.0.1:1"], ""),
        (["prod"], " --identity OPERATOR_FILE"),
        (["prod", "--url", "tls://127.0.0.1:1"], " --url tls://127.0.0.1:1 --identity OPERATOR_FILE"),
    ],
)
def test_remedies_name_an_identity_instead_of_a_folder_and_show_no_password(words, options):
    assert _connection_options(parse(["doctor", *words])[1]) == options


@pytest.mark.extended
async def test_both_ends_of_a_cut_uplink_count_the_events_that_were_published_right_after_the_cut(tmp_path):
    async with (
        SiteNetwork(tmp_path) as network,
        network.node("hub", "office") as office,
        network.node("north", "till") as till,
    ):

        async def status(node, other):
            return await uplink_status(node.transport, "default", await locate(node.transport, "default"), other)

        async def is_idle():
            north = await status(office, "north")
            return (north.link, north.at_site, north.at_hub) == ("up", 0, 0)

        for node in (office, till):
            await node.publish(EVENT, durable=True)
        await poll_until(is_idle)
        network.uplinks["north"].silence()
        for node in (office, till):
            for _ in range(20):
                await node.publish(EVENT, durable=True)
        at_site, at_hub = (await status(till, "hub")).at_site, (await status(office, "north")).at_hub
    # The first event counts too if no heartbeat has followed it.
    assert {at_site, at_hub} <= {20, 21}
