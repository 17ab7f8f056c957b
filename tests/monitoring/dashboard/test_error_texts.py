"""The dashboard and the timelines show the exception that the application has raised, without its credentials."""

import json

import pytest

from agentbus import Agent, Node, Refused, on, rpc
from agentbus._text._secret_masking import mask_credentials
from agentbus.errors import AgentBusError

from .shop import RESUME, Order
from .test_dashboard import opened, quick_rounds, server, url, view  # noqa: F401 - fixtures

# ruff: noqa: F811

ERROR = "postgres://bob:hunter2pw@db/x failed"
MASKED = "postgres://[secret]@db/x failed"
RAISED = {"lookup": LookupError, "plain": Exception, "nested": ValueError, "refused": Refused}


class Books(Agent):
    supervision = RESUME

    @rpc(Order, Order, durable=True)
    async def book(self, order, ctx):
        if order.item == "nested":
            await ctx.step("outer", ctx.step, "write", self.write, order.item)
        await ctx.step("write", self.write, order.item)
        return order

    @on(Order, durable="copies", max_deliver=1)
    async def copy(self, order, ctx):
        await self.write(order.item)

    async def write(self, item):
        raise RAISED[item](ERROR)


@pytest.mark.slow
async def test_a_steps_exception_is_a_failure_with_its_own_type(tmp_path, url):
    kinds = {"lookup": "failure", "plain": "failure", "nested": "failure", "refused": "refusal"}
    async with Node(url, realm="shop", agents=[Books()]) as node, opened(tmp_path, url) as page:
        for count, (item, kind) in enumerate(kinds.items(), 1):
            await node.submit(Books.book, Order(item=item), to="books")
            shown = await view(page, "agent?name=books", lambda v: len(v["failures"]) == count)  # noqa: B023
            latest = shown["failures"][0]
            assert (latest["kind"], latest["error"]) == (kind, RAISED[item].__name__)


@pytest.mark.slow
async def test_no_view_and_no_timeline_shows_the_password_in_an_error(tmp_path, url):
    async with Node(url, realm="shop", agents=[Books()]) as node, opened(tmp_path, url) as page:
        await node.publish(Order(item="lookup"), durable=True)
        turn = await node.submit(Books.book, Order(item="lookup"), to="books", id="A-1")
        with pytest.raises(AgentBusError):
            await turn.result()
        await view(page, "dead-letters", lambda v: v["count"] and v["turn_count"])
        views = ("problems", "history", "turns", "turn?id=A-1", "search?q=A-1", "dead-letters", "dead-letter?number=1")
        for name in views:
            assert "hunter2pw" not in json.dumps(await view(page, name, lambda v: "db/x failed" in json.dumps(v)))
        timeline = repr(await turn.timeline())
    assert MASKED in timeline
    assert "hunter2pw" not in timeline


@pytest.mark.parametrize("credentials", ["bob:pw", ":pw", "token", "bob:p@w", "bob:p/w,x", "bob:123", "a@b.org:pw"])
def test_credentials_of_any_form_are_masked(credentials):
    assert mask_credentials(f"no 'amqp://{credentials}@host:5672/x' here") == "no 'amqp://[secret]@host:5672/x' here"


def test_a_password_that_was_cut_off_is_masked():
    assert mask_credentials("no postgres://bob:hunt") == "no postgres://[secret]"


@pytest.mark.parametrize(
    "text", ["nats://host:4222.", "nats://[::1]:4222", "https://host/@bob", "http://host:80/a@b", "http://a for b@c"]
)
def test_urls_without_credentials_stay_exact(text):
    assert mask_credentials(text) == text
