"""The counters of tools, models, turns and backlogs, and the entries of the history stream."""

import asyncio
import json

import pytest
from google.protobuf.wrappers_pb2 import Int64Value, StringValue

from agentbus import Agent, HandlerFailed, Node, Supervision, rpc
from agentbus.conversations import Ask, Part
from agentbus.errors import Unauthorized
from agentbus.messaging._durable import _realm_event_history
from agentbus.messaging._durable._realm_event_history import error_fields, follow_history, history_spec, keep_private
from agentbus.observability._counters import Backlog
from agentbus.security.realm import _permissions
from agentbus.testing import Simulation
from harness.nats_server import NatsServer
from harness.realm_servers import World
from harness.waiting import until
from tests.cli.commands import agentbus
from tests.monitoring.shop import Assistant, Clerk, Library, Packer, chat


async def history_of(node):
    entries = []
    await follow_history(node.transport, node.subjects.realm, entries.append)
    return entries


def of_kind(entries, kind):
    return [entry for entry in entries if entry.kind == kind]


def test_tools_models_and_turns_are_counted_once_and_recorded_without_texts():
    async def scenario(sim):
        library, assistant = await sim.node("one", agents=[Library()]), await sim.node("two", agents=[Assistant()])
        client = await sim.node("client")
        for text in ("boats", "broken", "slow"):
            await chat(client, text)
        with pytest.raises(HandlerFailed):
            await chat(client, "crash")
        entries = await history_of(client)
        await sim.sleep(2.0)

        lookup = library.agent_statistics("library").tools["lookup"]
        assert (lookup.calls, lookup.failures, lookup.last_error) == (3, 2, "ToolTimeout")
        assert lookup.busy_s == pytest.approx(30.0)
        counted = assistant.agent_statistics("assistant")
        (model,) = counted.models.values()
        assert (model.calls, model.failures, model.input_tokens, model.output_tokens) == (7, 1, 6000, 600)
        assert model.cents == pytest.approx(2.1)
        assert (counted.tools, counted.turns) == ({}, ())
        assert "_turns_of_chat" not in counted.behaviors
        turns = counted.behaviors["chat"]
        assert (turns.received, turns.handled, turns.errors) == (4, 3, 1)

        ended = of_kind(entries, "turn")
        assert [entry.details["outcome"] for entry in ended] == ["done", "done", "done", "failed"]
        wanted = {
            "session": "anna",
            "sender": "client",
            "input_tokens": 2000,
            "tools": {"lookup": 1},
            "tool_failures": 1,
        }
        assert ended[1].details.items() >= wanted.items()
        assert [entry.error_type for entry in of_kind(entries, "tool_failure")] == ["KeyError", "ToolTimeout"]
        assert "in lookup" in of_kind(entries, "tool_failure")[0].stack
        assert len(of_kind(entries, "model_failure")) == 1
        assert "private" not in repr(entries)

    Simulation(seed=1).run(scenario)


def test_a_running_turn_is_listed_and_its_cancellation_is_recorded():
    async def scenario(sim):
        node = await sim.node("one", agents=[Library(), Assistant()])
        entries = await history_of(node)
        async with node.stream(Ask(text="slow", session="bert"), Part, to="assistant"):
            await sim.sleep(5.0)
        (turn,) = node.agent_statistics("assistant").turns
        assert (turn.behavior, turn.session, turn.durable) == ("chat", "bert", True)
        await node.cancel(turn.id)
        await sim.sleep(3.0)
        assert [entry.details["outcome"] for entry in of_kind(entries, "turn")] == ["cancelled"]

    Simulation(seed=1).run(scenario)


def test_equal_failures_are_counted_in_one_entry_a_second_with_the_latest_text():
    async def scenario(sim):
        node = await sim.node("one", agents=[Clerk()])
        entries = await history_of(node)
        for number in range(25):
            with pytest.raises(HandlerFailed):
                await node.request(StringValue(value=f"fail {number} " + "x" * 5000), StringValue)
            await sim.sleep(0.099)
        await sim.sleep(2.0)
        failures = of_kind(entries, "failure")
        assert [entry.count for entry in failures] == [1, 10, 10, 4]
        last = failures[-1]
        assert (last.node, last.agent, last.behavior, last.error_type) == ("one", "clerk", "take", "ValueError")
        assert last.text.startswith("fail 24 ")
        assert len(last.text) == 1000
        assert "raise ValueError(order.value)" in last.stack

    Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("private", [False, True])
async def test_the_entry_for_a_task_group_has_the_failed_task_and_keeps_its_text_private(private):
    async def look_up():
        error = KeyError("anna's address")
        if private:
            keep_private(error)
        raise error

    with pytest.raises(ExceptionGroup) as caught:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(look_up())
    fields = error_fields(caught.value)
    assert "in look_up" in fields["stack"]
    assert ("anna" in repr(fields)) is not private


class Fragile(Agent):
    supervision = Supervision(max_restarts=1)

    @rpc(StringValue, StringValue)
    async def take(self, order, ctx):
        raise ValueError("broken")


def test_starts_restarts_and_orderly_stops_are_recorded_for_nodes_with_agents():
    async def scenario(sim):
        client = await sim.node("client")
        stopped, crashed = await sim.node("stopped", agents=[Fragile()]), await sim.node("crashed", agents=[Library()])
        for _ in range(2):
            with pytest.raises(HandlerFailed):
                await client.request(StringValue(), StringValue, to="fragile")
            await sim.sleep(5.0)
        await stopped.stop()
        await crashed.abort()
        entries = await history_of(client)
        await sim.sleep(1.0)
        kinds = {
            name: [entry.kind for entry in entries if entry.node == name] for name in ("client", "stopped", "crashed")
        }
        assert kinds == {
            "client": [],
            "stopped": ["started", "failure", "restart", "failure", "given_up", "stopped"],
            "crashed": ["started"],
        }

    Simulation(seed=1).run(scenario)


async def fill(node):
    for value in (-1, -1, *[2] * 50):
        await node.publish(Int64Value(value=value), durable=True)


def test_a_backlog_is_at_most_five_seconds_old():
    async def scenario(sim):
        node = await sim.node("one", agents=[Packer()])
        await sim.sleep(60.0)
        assert node.agent_statistics("packer").durables == {"packer": Backlog(0, 0)}
        await fill(node)
        await sim.sleep(5.0)
        assert node.agent_statistics("packer").durables == {"packer": Backlog(waiting=48, retrying=2)}

    Simulation(seed=1).run(scenario)


@pytest.mark.extended
async def test_ps_shows_tools_models_and_backlogs_of_a_real_broker(tmp_path):
    server = NatsServer(tmp_path).start()
    try:
        async with Node(server.url, agents=[Library(), Assistant(), Packer()], drain_s=0.01) as node:
            await fill(node)
            await chat(node, "broken")
            await until(lambda: node.agent_statistics("packer").durables["packer"] == Backlog(48, 2))
            ps = ("ps", "--url", server.url, "--timeout", "20")
            table, lines = await asyncio.gather(agentbus(*ps), agentbus(*ps, "--json"))
    finally:
        server.kill()
    shown = {agent["name"]: agent for agent in map(json.loads, lines.out.splitlines())}
    assert shown["library"]["tools"]["lookup"]["failures"] == 1
    assert shown["packer"]["durables"] == {"packer": {"waiting": 48, "retrying": 2}}
    for text in ("- tool lookup", "2000 + 200 tokens, 0.70 cents", "48 waiting, 2 retrying"):
        assert text in table.out


async def test_a_realm_without_the_stream_works_and_a_push_adds_it_for_operators_only(tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(_permissions, "KINDS", tuple(kind for kind in _permissions.KINDS if kind != "history"))
        world = World(tmp_path)
    world.start()
    try:
        async with world.node("before", {"clerk": Clerk()}) as node:
            with pytest.raises(HandlerFailed):
                await node.request(StringValue(value="fail"), StringValue)
        assert (await agentbus("realm", "push", str(world.realm.folder))).status == 0

        async with world.node("anna", role="operator") as operator, world.node("shop", {"clerk": Clerk()}) as shop:
            entries = await history_of(operator)
            await until(lambda: entries)
            assert [(entry.node, entry.kind) for entry in entries] == [("shop", "started")]
            limits = (await operator.transport.stream_state(history_spec("plant").name)).limits
            assert (limits.max_bytes, limits.max_age_s) == (32 << 20, 86400)
            with pytest.raises(Unauthorized):
                await shop.transport.store("plant.history.other.stopped", b"{}", message_id="forged")
            with pytest.raises(Unauthorized):
                await history_of(shop)
            await shop.stop()
            await until(lambda: entries[-1].kind == "stopped")
    finally:
        world.stop()


@pytest.mark.extended
async def test_a_node_that_started_before_the_push_enters_the_history(tmp_path, monkeypatch):
    monkeypatch.setattr(_realm_event_history, "RETRY_S", 0.05)
    monkeypatch.setattr(_realm_event_history, "STORE_S", 0.5)
    monkeypatch.setattr(_realm_event_history, "RUNNING_S", 0.5)  # the longest time between two attempts
    with monkeypatch.context() as patch:
        patch.setattr(_permissions, "KINDS", tuple(kind for kind in _permissions.KINDS if kind != "history"))
        world = World(tmp_path)
    world.start()
    try:
        async with world.node("early", {"clerk": Clerk()}) as node:
            await until(lambda: node.bus.shared(_realm_event_history.HistoryWriter)._retry_s > 0.05)
            assert (await agentbus("realm", "push", str(world.realm.folder))).status == 0
            async with world.node("anna", role="operator") as operator:
                entries = await history_of(operator)
                await until(lambda: entries)
                assert (entries[0].node, entries[0].kind) == ("early", "running")
    finally:
        world.stop()
