"""The facts behind the views of dead letters, nodes, charts and turns."""

from __future__ import annotations

import asyncio
import json
import socket

import pytest
from google.protobuf.wrappers_pb2 import StringValue

from agentbus import Agent, Node, __version__, on, rpc
from agentbus._inspection._discovery import Service
from agentbus._model_and_tool_metrics import MAX_STEPS, call_elsewhere, metered_turn, tool_call, turn_step
from agentbus.conversations import Ask, Model, Part, tool
from agentbus.demos._temporary_realm import secured
from agentbus.messaging._durable._burial import TRACEBACK_BYTES
from agentbus.monitoring._dashboard._fleet import Fleet
from agentbus.monitoring._dashboard._waterfall import waterfall
from agentbus.observability._process_usage import ProcessUsage
from agentbus.security import Identity, KeyPair
from agentbus.security.approvals import Approvals
from agentbus.security.realm._permissions import Layout
from tests.security.approvals.refunds import assistant, desk, leave_waiting

from .shop import RESUME, Order, scripted
from .test_dashboard import act, opened, quick_rounds, server, url, view  # noqa: F401 - fixtures

# ruff: noqa: F811


class Billing(Agent):
    supervision = RESUME

    @on(Order, durable="invoices", max_deliver=1)
    async def invoice(self, order, ctx):
        if order.item.startswith("tax"):
            raise ValueError(f"no rate for {order.item}")
        if order.item == "deep":
            exec(compile("def f(): raise KeyError\nf()", "ü%20\r\n" * 5000, "exec"), {})
        raise ValueError(f"no price for {order.item}")


async def test_letters_are_grouped_by_cause_and_show_their_payload_and_traceback(tmp_path, url):
    async with Node(url, realm="shop", agents=[Billing()]) as node, opened(tmp_path, url) as page:
        for item in ("tax 1", "tax 2", "tax 3", "tax 4", "oars 1", "oars 2", "Öl 3", "deep"):
            await node.publish(Order(item=item), durable=True)
        for number in "12":  # stored letters without a traceback
            headers = {"Agentbus-Dead-Reason": f"ValueError: {number}", "Agentbus-Dead-Behavior": "billing.invoice"}
            await node.transport.store("shop.dead.gone-Type", b"\x08\x01", message_id=number, headers=headers)
        found = await view(page, "dead-letters", lambda v: v["count"] == 10)
        tax, price, old, deep = found["groups"]
        assert [group["count"] for group in found["groups"]] == [4, 3, 2, 1]
        line = Billing.invoice.__code__.co_firstlineno + 3
        assert tax["group"] == f"billing.invoice ValueError test_investigating.py:{line} in Billing.invoice"
        assert old["group"] == "billing.invoice ValueError"

        letter = (await view(page, f"dead-letter?number={price['number']}"))["letter"]
        assert json.loads(letter["payload"]) == {"item": "Öl 3"}
        assert letter["traceback"].startswith("  File ")
        assert letter["traceback"].endswith('raise ValueError(f"no price for {order.item}")\nValueError')
        letter = (await view(page, f"dead-letter?number={old['number']}"))["letter"]
        assert (letter["payload"], letter["traceback"]) == ("(gone.Type, 2 bytes)", "")
        letter = await node.dead_letters.show(deep["number"])
        assert len(letter.traceback) <= TRACEBACK_BYTES
        assert letter.traceback.endswith("KeyError")
        assert (await view(page, "dead-letter?number=x"))["letter"] is None

        assert (await act(page, "drop", group=old["group"], through=found["through"])).is_success
        assert (await act(page, "drop", group=tax["group"], q="tax 2", through=found["through"])).is_success
        assert (await view(page, "dead-letters"))["count"] == 7
        listed = (await view(page, f"dead-letters?group={tax['group']}"))["rows"]
        assert [each["error"][-1] for each in listed] == ["4", "3", "1"]

        subject = (await node.dead_letters.show(price["number"])).subject
        await node.transport.store(subject, b"{", message_id="3", headers={"Content-Type": "application/json"})
        (broken,) = (await view(page, "dead-letters?q=SchemaMismatch", lambda v: v["count"]))["groups"]
        assert (await view(page, f"dead-letter?number={broken['number']}"))["letter"]["payload"] == "{"
        await node.transport.store(subject, b"\x00?", message_id="4")
        await view(page, "dead-letters?q=SchemaMismatch", lambda v: v["count"] == 2)
        assert "2 bytes" in (await view(page, f"dead-letter?number={broken['number'] + 1}"))["letter"]["payload"]


@pytest.mark.slow
async def test_a_signed_letter_shows_its_payload(tmp_path):
    async with secured(tmp_path, Layout(realm="shop")) as realm:
        operator = Identity.load(realm.identity("operator", [], role="operator"))
        back = Identity.load(realm.identity("back", ["billing"]))
        async with Node(identity=back, agents=[Billing()]) as node, opened(tmp_path, identity=operator) as page:
            await node.publish(Order(item="oars"), durable=True)
            letter = (await view(page, "dead-letter?number=1", lambda v: v["letter"]))["letter"]
    assert json.loads(letter["payload"]) == {"item": "oars"}


async def test_a_node_reports_its_process(tmp_path, url):
    async with Node(url, realm="shop", agents={"idle": Agent()}), opened(tmp_path, url) as page:
        found = await view(page, "nodes", lambda v: v["nodes"] and (v["nodes"][0]["process"] or {}).get("cpu"))
    process = found["nodes"][0]["process"]
    assert (process["host"], process["version"]) == (socket.gethostname(), __version__)
    assert 10 << 20 < process["memory_bytes"] < 100 << 30


def test_cpu_is_a_share_of_the_time_between_rounds():
    fleet = Fleet()
    for at in (10.0, 12.0):
        new = Service(id="a", name="a", node="new", process=ProcessUsage("host", at / 4, 1))
        fleet.observe([new], (), at)
    assert fleet.cpu == {("new", 0): 0.25}


def test_charts_cover_an_hour_with_few_points_despite_a_pause_and_a_restart():
    fleet = Fleet()
    for at in range(0, 7201, 2):
        if not 5000 < at < 5600:  # Nobody watches.
            services = [] if at == 6000 else [Service(id=f"run {at > 6000}", name="a", handled=5 * at)]
            fleet.observe(services, (), at)
    points = list(fleet.samples["a"].points(0))
    assert len(points) <= 181
    assert 3570 <= points[0][3] <= 3600
    assert points[-1][0] == 7200
    assert {rate for end_s, rate, _, start_s in points if not start_s <= 6000 <= end_s} == {5}
    fleet.observe([], (), 10_801)
    assert fleet.samples == {}


async def test_a_turn_has_steps_while_it_runs_and_after_it_has_ended(tmp_path, url):
    approved = asyncio.Event()

    class Helper(Agent):
        @rpc(StringValue, StringValue)
        async def work(self, text, ctx):
            with metered_turn(ctx, session="s"):
                for _ in range(MAX_STEPS):
                    with call_elsewhere(ctx, "model", "small") as call:
                        call.used(3, 4)
                with turn_step(ctx, "approval", "refunds"):
                    await approved.wait()
                with tool_call(ctx, "refund") as call:
                    call.fail(KeyError())
            return text

    async with Node(url, realm="shop", agents=[Helper()]) as node, opened(tmp_path, url) as page:
        asking = asyncio.create_task(node.request(StringValue(), StringValue, timeout_s=60))
        (turn,) = (await view(page, "conversations", lambda v: v["running"]))["running"]
        running = await view(page, f"turn?id={turn['id']}", lambda v: v["steps"])
        assert (running["steps"][-1]["kind"], running["steps"][-1]["end_s"]) == ("approval", None)
        approved.set()
        await asking
        ended = await view(page, f"turn?id={turn['id']}", lambda v: v["turns"])
    model, approval, tool = ended["steps"][-3:]
    assert (model["tokens"], approval["name"], tool["error"], ended["omitted"]) == (7, "refunds", "KeyError", 2)
    assert model["end_s"] <= approval["start_s"] < running["duration_s"] < approval["end_s"] <= tool["start_s"]


async def test_a_wait_for_approval_is_a_step_between_the_model_and_its_tool(tmp_path, url):
    class Clerk(Agent):
        model = Model(scripted)

        @rpc(Ask, Part)
        async def chat(self, ask, ctx):
            async with ctx.session(ask.session) as session:
                async for part in self.model.talk(session, ask.text, tools=[self.availability]):
                    yield part

        @tool(approval="stock")
        async def availability(self, item: str) -> str:
            """Check that an item is in stock."""
            return item

    anna = KeyPair.create()
    agents = [Clerk(), Approvals(approvers=[anna.public])]
    async with Node(url, realm="shop", agents=agents) as node, opened(tmp_path, url, signer=(anna, b"")) as page:
        async with node.stream(Clerk.chat, Ask(session="s", text="Boats?"), to="clerk") as answer:
            (call,) = (await view(page, "approvals", lambda v: v["calls"]))["calls"]
            (turn,) = (await view(page, "conversations", lambda v: v["running"]))["running"]
            assert (await act(page, "approve", id=call["id"], sha256=call["sha256"])).is_success
            assert [part async for part in answer]
        steps = (await view(page, f"turn?id={turn['id']}", lambda v: v["turns"]))["steps"]
    assert [step["kind"] for step in steps] == ["model", "approval", "tool", "model"]


async def test_approvals_view_counts_the_calls_that_it_leaves_out(tmp_path, url, monkeypatch):
    monkeypatch.setattr("agentbus.security.approvals._pending_call_conversion.LIST_BYTES", 1000)
    monkeypatch.setattr("agentbus.monitoring._dashboard._views.PAGE", 1)
    async with Node(url, realm="shop", agents=[assistant(), desk()]) as node:
        await leave_waiting(node, "refund " * 12)
        async with opened(tmp_path, url) as page:
            shown = await view(page, "approvals", lambda v: v["more"] == 11)
    assert len(shown["calls"]) == 1


def test_waterfall_tolerates_older_and_malformed_entries():
    assert waterfall({"duration_s": 1}) == {"steps": None}
    assert waterfall({"steps": [1, ["x.y", "", 0, 0, "", 0], ["tool"]], "step_count": "x"})["steps"] == []
