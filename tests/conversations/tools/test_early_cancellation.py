"""Tool calls that are cancelled before they start cause no warning about a coroutine that was never awaited."""

import asyncio
import inspect

import pytest

from agentbus.conversations.tools._tool_call_approval import together


@pytest.mark.parametrize("iterations", [1, 2, 3])
async def test_a_cancellation_closes_the_calls(iterations):
    call = asyncio.Event().wait()

    async def run():
        await anext(together("", [call]))

    task = asyncio.create_task(run())
    for _ in range(iterations):
        await asyncio.sleep(0)
    for each in asyncio.all_tasks():
        if each is task or each.get_name() == "tools of a turn":
            each.cancel()
    await asyncio.wait([task])
    assert inspect.getcoroutinestate(call) == inspect.CORO_CLOSED
