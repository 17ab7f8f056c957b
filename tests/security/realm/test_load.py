"""``agentbus load`` as one of a realm: requests are signed, answers verified."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Context, rpc
from harness.realm_servers import World
from tests.bidding.cabs import Cab
from tests.cli.commands import agentbus

pytestmark = pytest.mark.slow


class Greeter(Agent):
    def __init__(self) -> None:
        self.senders: set[str] = set()

    @rpc(StringValue, StringValue)
    async def greet(self, name: StringValue, ctx: Context) -> StringValue:
        self.senders.add(ctx.sender)
        return StringValue(value=f"hello {name.value}")


async def test_a_load_test_has_an_identity(world: World, tmp_path: Path) -> None:
    world.credentials("desk", "operator", ()).save(tmp_path / "desk.id")
    greeter = Greeter()
    words = ("--import", "google.protobuf.wrappers_pb2", "--rate", "40", "--duration", "1", "--json")
    async with world.node("hall", {"greeter": greeter}):
        ended = await agentbus(
            "load", "--identity", str(tmp_path / "desk.id"), *words, "greeter", "StringValue", '"Ann {{number}}"'
        )
    told = json.loads(ended.out)
    assert (ended.status, told["answered"]) == (0, 40), ended.err
    assert told["nodes"] == {"hall": {"answered": 40, "errors": 0}}
    assert greeter.senders == {"desk"}


async def test_jobs_are_offered_with_an_identity_and_without_local_types(world: World, tmp_path: Path) -> None:
    world.credentials("desk", "operator", ()).save(tmp_path / "desk.id")
    words = ("--jobs", "Ride", "--rate", "20", "--duration", "0.5", "--json")
    async with world.node("rank", {"cab": Cab(3)}):
        ended = await agentbus("load", "--identity", str(tmp_path / "desk.id"), *words)
    assert ended.status == 0, ended.err
    assert json.loads(ended.out)["jobs"]["bidders"]["cab"]["done"] == 10
