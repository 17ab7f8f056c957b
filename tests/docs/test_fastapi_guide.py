"""The shop that the FastAPI guide links to passes its own test."""

import asyncio
import gc
import runpy
from contextlib import suppress

from agentbus import Agent, Node, rpc

from .test_code_blocks import ROOT


def load_guide(folder):
    """Run the example. Message types stay registered in this process, so they get a package of their own."""
    script = folder / "shop.py"
    script.write_text(
        (ROOT / "examples/fastapi_shop.py").read_text().replace('package="shop"', 'package="fastapi_guide"')
    )
    return runpy.run_path(str(script), run_name="shop")


def test_the_shop_of_the_guide_passes_its_own_test(tmp_path):
    load_guide(tmp_path)["test_shop"](tmp_path)
    assert (tmp_path / "shop.db").exists()


async def test_a_slow_client_that_disconnects_ends_the_handler_without_a_garbage_collection(tmp_path):
    guide = load_guide(tmp_path)
    stalled, ended = asyncio.Event(), asyncio.Event()

    class Shop(Agent):
        @rpc(guide["Search"], guide["Offer"])
        async def search(self, search, ctx):
            try:
                while True:
                    yield guide["Offer"](item="tea", cents=1)
            finally:
                ended.set()

    async def send(message):
        if message["type"] == "http.response.body":
            for _ in range(20):  # FastAPI fills its buffers meanwhile
                await asyncio.sleep(0)
            stalled.set()
            await asyncio.Event().wait()

    async def receive():
        await stalled.wait()
        return {"type": "http.disconnect"}

    app = guide["create_app"]()
    scope = {"type": "http", "method": "GET", "path": "/offers", "query_string": b"max_cents=5", "headers": []}
    gc.disable()
    try:
        async with Node("memory://slow", agents=[Shop()]) as app.state.node:
            with suppress(ExceptionGroup):  # FastAPI may raise the error of its own closed buffer
                await app(scope, receive, send)
            await asyncio.wait_for(ended.wait(), 20)
            assert stalled.is_set()
    finally:
        gc.enable()
