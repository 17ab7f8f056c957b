"""`agentbus session` on a real nats-server: it shows plain text, whatever was said, and never what tools were given."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import pytest

from agentbus import Agent, Context, Node, on_start
from agentbus.conversations._chat_types import Call, Image, Said
from agentbus.conversations.sessions import delete_session, read_session, session
from agentbus.conversations.sessions._open_and_list import key_of
from agentbus.errors import StorageFull
from agentbus.storage import Bucket
from harness.nats_server import NatsServer
from tests.cli.commands import Ended, agentbus

pytestmark = pytest.mark.slow

NAME = "anna\x1b[2J [red]\nfox 🦊"
CALL = Call("1", "login", '{"word": "hunter2"}')
SAID = (
    Said("user", "Hello,\n\x1b]0;title\x07all"),
    Said("assistant", "", (CALL,)),
    Said("tool", "wrong: hunter2", call_id="1"),
    Said("assistant", "No."),
    Said(
        "user",
        "And this?",
        images=(Image("image/png", "bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku"),),
        withheld=True,
    ),
)


class Clerk(Agent):
    """An agent with sessions."""

    ctx: Context

    @on_start
    async def begin(self, ctx: Context) -> None:
        self.ctx = ctx


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NatsServer]:
    running = NatsServer(tmp_path_factory.mktemp("nats"))
    running.start()
    yield running
    running.stop(kill=True)


@pytest.mark.extended
async def test_sessions_are_listed_shown_and_deleted(server: NatsServer) -> None:
    clerk = Clerk()

    async def command(*words: str) -> Ended:
        return await agentbus("session", *words, "--url", server.url, "--realm", "shown")

    async with Node(server.url, realm="shown", agents=[clerk]):
        async with session(clerk.ctx, NAME) as conversation:
            await conversation.add(*SAID)
        listed = await command("ls")
        head, row = listed.out.splitlines()
        assert head.split() == ["AGENT", "SESSION", "BYTES", "USED"]
        assert row.startswith("clerk  $'anna\\x1b[2J [red]\\nfox 🦊'  ")
        (told,) = (await command("ls", "clerk", "--json")).objects
        assert (told["agent"], told["session"]) == ("clerk", NAME)
        assert (await command("ls", "other", "--json")).objects == []

        shown = await command("show", "clerk", NAME)
        assert shown.out.splitlines() == [
            "user: Hello,",
            "  \\x1b]0;title\\x07all",
            "assistant:",
            "  calls login",
            "tool: (14 characters)",
            "assistant: No.",
            "user (withheld): And this?",
            "  attaches image/png",
        ]
        as_json = await command("show", "clerk", NAME, "--json")
        assert [each["role"] for each in as_json.objects] == [each.role for each in SAID]
        assert (as_json.objects[-1]["attachments"], as_json.objects[-1]["withheld"]) == (["image/png"], True)
        assert "hunter2" not in shown.out + as_json.out

        deleted = await command("rm", "clerk", NAME)
        assert (deleted.status, deleted.out.count("\n"), "\x1b" in deleted.out) == (0, 1, False)
        for act in ("rm", "show"):
            missing = await command(act, "clerk", NAME)
            assert (missing.status, missing.out) == (1, "")
            assert "agentbus session ls" in missing.err


async def test_a_session_is_read_while_a_turn_writes_it_anew(server: NatsServer) -> None:
    clerk, long = Clerk(), Said("user", "x" * 9000)
    async with Node(server.url, realm="read", agents=[clerk]) as node:
        async with session(clerk.ctx, "anna", limit=64_000, overflow="drop_oldest") as conversation:

            async def write() -> None:
                for _ in range(40):
                    await conversation.add(long)

            writing = asyncio.ensure_future(write())
            while not writing.done():
                said = await read_session(node.transport, "read", "clerk", "anna")
                assert said is not None
                assert set(said) <= {long}
            await writing
            assert await read_session(node.transport, "read", "clerk", "anna") == tuple(conversation.said)
        assert await delete_session(node.transport, "read", "clerk", "anna")
        assert await read_session(node.transport, "read", "clerk", "anna") is None


async def test_a_full_storage_names_the_command_that_makes_room(server: NatsServer) -> None:
    clerk = Clerk()
    async with Node(server.url, realm="full", agents=[clerk]) as node:
        await Bucket.open(node.transport, "checkpoints", realm="full", max_bytes=20_000)
        async with session(clerk.ctx, "anna") as conversation:

            async def fill() -> None:
                while True:
                    await conversation.add(Said("user", "x" * 3000))

            with pytest.raises(StorageFull, match=r"raise max_bytes.* `agentbus session ls`.* `agentbus session rm`"):
                await fill()
        assert (await agentbus("session", "rm", "clerk", "anna", "--url", server.url, "--realm", "full")).status == 0
        async with session(clerk.ctx, "bert") as conversation:
            await conversation.add(Said("user", "x" * 3000))


async def test_a_damaged_session_can_be_deleted_as_its_error_advises(server: NatsServer) -> None:
    async with Node(server.url, realm="damaged") as node:
        bucket = await Bucket.open(node.transport, "checkpoints", realm="damaged")
        await bucket.put(key_of("clerk", "anna"), b"\xff")
        words = ("clerk", "anna", "--url", server.url, "--realm", "damaged")
        assert "Delete it" in (await agentbus("session", "show", *words)).err
        assert (await agentbus("session", "rm", *words)).status == 0
        assert await read_session(node, "clerk", "anna") is None
