"""The cards of a failing handler separate its causes, and show that a fix has worked."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from agentbus import Agent, Context, Message, Node, on, rpc
from agentbus._inspection._discovery import BehaviorTotals, Service
from agentbus._inspection._letter_problems import LetterFailure, letter_problems
from agentbus.entities import Entity, EntityContext
from agentbus.messaging._durable._realm_event_history import HistoryEntry
from agentbus.monitoring._dashboard._agent_problems import agent_problems
from agentbus.monitoring._dashboard._fleet import Fleet
from agentbus.monitoring._dashboard._history_index import MAX_CAUSES, HistoryIndex, error_of, matches

from .shop import Billing, Order
from .test_dashboard import act, opened, problems, quick_rounds, server, url, view  # noqa: F401

PERSIAN = "\u0645\u06cc\u200c\u062e\u0648\u0627\u0647\u0645"
MECHANIC = "\U0001f469\u200d\U0001f527"


def failure(error_type, at_s, count=1, kind="failure"):
    return HistoryEntry(kind=kind, agent="a", behavior="b", error_type=error_type, count=count, at_s=at_s)


def history_of(*entries):
    history = HistoryIndex()
    for entry in entries:
        history.add(entry)
    return history


@pytest.mark.parametrize("kind", ["failure", "tool_failure", "model_failure"])
def test_each_exception_type_is_a_cause_with_a_lasting_key(kind):
    history = history_of(failure("KeyError", 1, 35, kind), failure("ZeroDivisionError", 200, 15, kind))

    def cards(now_s):
        return {
            each.key: (each.count, each.error, each.latest_s) for each in agent_problems(Fleet(), history, {}, now_s)
        }

    second = {f"{kind}/a/b/ZeroDivisionError": (15, "ZeroDivisionError", 200)}
    assert cards(201) == {f"{kind}/a/b": (35, "KeyError", 1)} | second
    assert cards(400) == second


def test_causes_of_one_handler_are_bounded_and_lose_no_failure():
    history = history_of(*(failure(f"Error{number}", 1) for number in range(100)))
    counts = [each.count for each in agent_problems(Fleet(), history, {}, 2)]
    assert (len(counts), sum(counts)) == (MAX_CAUSES, 100)


def test_dead_letters_list_each_cause():
    reasons = ["KeyError: 'sku'"] * 35 + ["ZeroDivisionError: division by zero"] * 15
    (problem,) = letter_problems(LetterFailure("a.b", 1, reason) for reason in reasons)
    assert problem.error == "35 with KeyError: 'sku'\n15 with ZeroDivisionError: division by zero"


@pytest.mark.parametrize(
    ("started_s", "later", "recovered"),
    [
        (20, [], True),
        (1, [HistoryEntry(kind="action", at_s=20, details={"action": "retry"})], True),
        (1, [], False),
        (20, [failure("KeyError", 45)], False),
    ],
    ids=["deployed", "retried", "fails now and then", "fails again"],
)
def test_successes_show_a_recovery_only_after_a_deployment_or_a_retry(started_s, later, recovered):
    history = history_of(failure("KeyError", 10))
    for at_s, handled in ((30, 0), (40, 5)):
        counters = {"b": BehaviorTotals(handled, 0, 0, 0, 0.0, "")}
        copy = Service(id="1", name="a", started=datetime.fromtimestamp(started_s, UTC), counters=counters)
        history.count_successes([copy], at_s)
    for entry in later:
        history.add(entry)
    (problem,) = agent_problems(Fleet(), history, {}, 50)
    assert (problem.recovered, "succeeded 5 times" in problem.remedy) == (recovered, recovered)


@pytest.mark.slow
async def test_the_card_shows_that_a_retry_has_worked_after_a_fix(tmp_path, url):  # noqa: F811
    fixed, key = Billing(), "failure/billing/invoice"
    fixed.fixed = True
    async with opened(tmp_path, url) as page:
        async with Node(url, realm="shop", agents=[Billing()], drain_s=0.1) as node:
            for item in ("oars", "sail"):
                await node.publish(Order(item=item), durable=True)
            letters = await view(page, "dead-letters", lambda shown: shown["count"] == 2)
        async with Node(url, realm="shop", agents=[fixed], drain_s=0.1):
            before = problems(
                await view(page, "problems", lambda shown: problems(shown).get(key, {}).get("count") == 2)
            )
            assert (await act(page, "retry", through=letters["through"])).is_success
            after = problems(await view(page, "problems", lambda shown: "succeeded 2 times" in str(shown)))
    assert (before[key]["recovered"], after[key]["recovered"]) == (False, True)
    assert after[key]["latest_s"] == before[key]["latest_s"] > 0


@pytest.mark.parametrize("word", [PERSIAN, MECHANIC])
def test_joined_text_is_shown_and_found(word):
    texts = [HistoryEntry(kind="failure", text=text) for text in (word, str(KeyError(word)))]
    assert all(word in error_of(entry) for entry in texts)
    for entry in (*texts, HistoryEntry(kind="turn", details={"tools": {word: 1}})):
        assert matches(entry, [word])
        assert matches(entry, [word.replace("\u200c", "")])


class Basket(Message, package="dashboard_failures"):
    items: int


class Baskets(Entity):
    state = Basket

    @on(Order, key="item")
    async def _add(self, order: Order, ctx: EntityContext[Basket]) -> None:
        ctx.state.items += 1


class Checkout(Agent):
    @rpc(Order, Order, durable=True)
    async def pay(self, order: Order, ctx: Context) -> Order:
        return order

    @on(Order, durable="notes", topic="{agent}")
    async def note(self, order: Order, ctx: Context) -> None:
        pass


@pytest.mark.slow
@pytest.mark.parametrize(("agent", "behaviors"), [(Baskets, {"_add"}), (Checkout, {"pay", "note"})])
async def test_an_agent_lists_only_its_own_behaviors(tmp_path, url, agent, behaviors):  # noqa: F811
    async with Node(url, realm="shop", agents={"till": agent()}, drain_s=0.1), opened(tmp_path, url) as page:
        shown = await view(page, "agent?name=till", lambda v: any(row["description"] for row in v["behaviors"]))
    assert {row["name"] for row in shown["behaviors"]} == behaviors
    assert "{agent}" not in str(shown)
