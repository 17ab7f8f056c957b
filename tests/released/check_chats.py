"""This version continues the named chats of abe12dce, which has stored one line for each chat: ``make released``."""

from agentbus import Node

from . import chats
from .chats import ask, shop
from .releases import run_writer, source_of


async def test_paused_chat_of_the_release_continues_with_branches(server):
    chat = run_writer(source_of("abe12dce"), chats, server.url).chat
    async with Node(server.url, agents=[shop()]) as node:
        assert await ask(node, "title") == "title"
        assert [await ask(node, *chat, item) for item in ("oil", "jam")] == ["tea oil", "tea jam"]
        assert await ask(node, *chat, "jam", "tea jam", "salt") == "tea jam salt"
