"""The stored replies and requests of finished work are never misread by a copy of another release."""

from __future__ import annotations

from operator import itemgetter
from typing import Any

import pytest
from google.protobuf.empty_pb2 import Empty

from agentbus import Agent, rpc
from agentbus.errors import SchemaMismatch
from agentbus.testing import Simulation

from .test_stored_declarations import Go, each_change, known, start_both, till


@each_change
def test_reply_that_an_old_copy_has_stored_is_read_or_refused(change):
    old_runs, new_runs, outcomes = [], [], []

    async def scenario(sim: Simulation) -> None:
        async def store(node, key):
            await node.request(Go(key=key), change.old, to="till", id=key)

        node = await start_both(sim, till(change.sent, old_runs), till(change.new(), new_runs), store)
        for key in old_runs:
            try:
                outcomes.append(known(await node.request(Go(key=key), change.new, to="till", id=key)))
            except SchemaMismatch as error:
                outcomes.append(str(error))

    Simulation(seed=1).run(scenario)
    assert len(old_runs) + len(new_runs) == 8
    assert outcomes
    for each in outcomes:
        assert "has taken effect" in each and change.cause in each if change.cause else each == change.expected


def desk(request: Any, reply: Any, middleware: Any, *, streams: bool = False) -> Agent:
    """The method's own reply is `reply`."""

    async def answer(self, message, ctx):
        return reply

    async def chunks(self, message, ctx):
        yield reply

    options = {"join": itemgetter(-1)} if streams else {}
    function = chunks if streams else answer
    method = rpc(request, type(reply), durable=True, middleware=[middleware], **options)(function)
    return type("Desk", (Agent,), {function.__name__: method})()


def replacing(reply: Any, sender: str) -> Any:
    """Return a middleware that replaces the reply for one sender."""

    def wrap(handler):
        async def call(message, ctx):
            own = await handler(message, ctx)
            return reply if ctx.sender == sender else own

        return call

    return wrap


@each_change
@pytest.mark.parametrize("stored_by", ["middleware", "method"])
def test_reply_beside_the_chunks_of_a_turn_is_read_or_refused(change, stored_by):
    """Only the middleware's final reply, or only the method's reply for other senders, has the changed value."""
    streams = stored_by == "middleware"
    own, replaced = (change.old(), change.sent) if streams else (change.sent, change.old())

    async def scenario(sim: Simulation) -> Any:
        web, other = await sim.node("web"), await sim.node("other")
        await sim.node("old", agents=[desk(Go, own, replacing(replaced, "web"), streams=streams)])
        await web.request(Go(), change.old, to="desk", id="1")
        await sim.stop("old")
        await sim.node("new", agents=[desk(Go, change.new(), replacing(change.new(), "web"), streams=streams)])
        return known(await (web if streams else other).request(Go(), change.new, to="desk", id="1"))

    if change.cause:
        with pytest.raises(SchemaMismatch, match=change.cause):
            Simulation(seed=1).run(scenario)
    else:
        assert Simulation(seed=1).run(scenario) == change.expected


@each_change
def test_middleware_checks_a_reader_only_with_a_request_that_it_reads_correctly(change):
    seen = []

    def noting(handler):
        async def call(message, ctx):
            if ctx.sender == "other":
                seen.append(known(message))
            return await handler(message, ctx)

        return call

    def release(kind):
        async def serve(self, message, ctx):
            return Empty()

        method = rpc(kind, Empty, durable=lambda message: message.id, middleware=[noting])(serve)
        return type("Desk", (Agent,), {"serve": method})()

    async def scenario(sim: Simulation) -> None:
        web, other = await sim.node("web"), await sim.node("other")
        await sim.node("old", agents=[release(change.old)])
        await web.request(change.sent, Empty, to="desk")
        await sim.stop("old")
        await sim.node("new", agents=[release(change.new)])
        async with other.follow("k", Empty) as chunks:
            assert [each async for each in chunks] == [Empty()]

    if change.cause:
        with pytest.raises(SchemaMismatch, match=change.cause):
            Simulation(seed=1).run(scenario)
        assert seen == []
    else:
        Simulation(seed=1).run(scenario)
        assert seen
        assert all(each == change.expected for each in seen)
