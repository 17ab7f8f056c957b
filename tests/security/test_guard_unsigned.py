"""What nobody has signed is refused on a guarded node, unless the behavior says otherwise.

These tests check a guarantee of SECURITY.md (T16): unsigned calls are refused by default.
"""

from __future__ import annotations

from typing import Any

import pytest

from agentbus import Agent, Context, on, rpc
from agentbus.errors import DefinitionError
from examples.climate.v1.climate_pb2 import Reading, TargetReply, TargetRequest
from harness.waiting import until
from tests.wire import framed, wire

from .guarded import ASK, READING, Hall, Keeper, node
from .guards import guard


class Open(Agent):
    """Takes what nobody has signed, where it says so."""

    def __init__(self) -> None:
        self.heard: list[str] = []

    @on(Reading, unsigned="allow")
    async def hear(self, reading: Reading, ctx: Context) -> None:
        self.heard.append(ctx.sender)

    @rpc(TargetRequest, TargetReply, unsigned="allow")
    async def answer(self, request: TargetRequest, ctx: Context) -> TargetReply:
        return TargetReply(celsius=1.0)


async def unmarked(self: Agent, message: Any, ctx: Context) -> Any: ...


async def test_what_nobody_has_signed_is_refused_unless_the_behavior_says_so(url: str) -> None:
    hall, window, by = Hall(), Open(), guard("b", "hall", "open")
    async with node(url, "b", agents={"hall": hall, "open": window}, by=by) as b, wire(url) as bare:
        refused = await bare.ask(ASK, b"")
        assert refused.headers["Nats-Service-Error-Code"] == "401"
        assert refused.headers["Agentbus-Error"] == "Unauthorized"
        allowed = await bare.ask(ASK.replace("hall", "open"), b"")
        assert TargetReply.FromString(allowed.body).celsius == 1.0
        json = await bare.ask(ASK, b"{}", {"Content-Type": "application/json"})
        assert b"Unauthorized" in json.body
        bare.transport.send(READING, Reading(room="x").SerializeToString())
        await until(lambda: window.heard == [""])
        framed_one = await bare.ask(ASK.replace("hall", "open"), framed(TargetRequest()))
        assert framed_one.headers["Nats-Service-Error-Code"] == "401", "a frame names a sender: it must be signed"
        assert hall.heard == []
        counts = b.statistics().agents["hall"].behaviors
        assert (counts["answer"].refused, counts["hear"].refused) == (2, 1)
        assert b.statistics().malformed == 4


async def test_discovery_stays_open(url: str) -> None:
    async with node(url, "b", "hall", agents={"hall": Hall()}), wire(url) as bare:
        assert b'"hall"' in (await bare.ask("$SRV.PING.hall", b"")).body


async def test_a_time_limit_in_a_header_opens_nothing_that_wants_a_signature(url: str) -> None:
    class Clerk(Agent):
        left_s: float | None = None

        @rpc(TargetRequest, TargetReply, unsigned="allow")
        async def tell(self, request: TargetRequest, ctx: Context) -> TargetReply:
            self.left_s = ctx.deadline_s
            return TargetReply()

        @rpc(Reading, TargetReply)
        async def heat(self, wanted: Reading, ctx: Context) -> TargetReply:
            raise AssertionError("nobody has signed this")

    clerk, limit = Clerk(), {"Agentbus-Timeout-Ms": "60000"}
    async with node(url, "b", "clerk", agents={"clerk": clerk}), wire(url) as bare:
        assert (await bare.ask("city.to.clerk.examples-climate-v1-TargetRequest", b"", limit)).headers == {}
        assert clerk.left_s is not None
        assert 0.0 < clerk.left_s <= 60.0
        refused = await bare.ask("city.to.clerk.examples-climate-v1-Reading", b"", limit)
        assert refused.headers["Nats-Service-Error-Code"] == "401"


async def test_an_unsigned_durable_event_goes_to_the_dead_letters(url: str) -> None:
    keeper = Keeper()
    async with node(url, "b", "keeper", agents={"keeper": keeper}) as b, wire(url) as bare:
        await b.streams.ensure()
        await bare.transport.store("city.log.examples-climate-v1-Alarm", b"", message_id="foreign")
        await until(lambda: b.statistics().agents["keeper"].behaviors["keep"].dead_lettered == 1)
        dead = await bare.transport.last("agentbus_city_dead", "city.dead.>")
        assert dead is not None
        assert "signed" in (dead.headers or {})["Agentbus-Dead-Reason"]
        assert keeper.kept == []


def test_unsigned_is_one_of_two_words() -> None:
    with pytest.raises(DefinitionError, match="use 'refuse' or 'allow'"):
        on(Reading, unsigned="yes")(unmarked)  # type: ignore[arg-type]
    with pytest.raises(DefinitionError, match="use 'refuse' or 'allow'"):
        rpc(TargetRequest, TargetReply, unsigned=True)(unmarked)  # type: ignore[arg-type]
