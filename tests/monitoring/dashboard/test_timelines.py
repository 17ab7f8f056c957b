"""The search, the list of turns, the timelines and their controls, through the dashboard's HTTP interface."""

import asyncio
import json
from dataclasses import replace
from urllib.parse import urlencode

import pytest
from google.protobuf.struct_pb2 import Struct

from agentbus import Node, on_final_failure
from agentbus._inspection import _turn_index
from agentbus._inspection._dead_letters import payload_values
from agentbus._inspection._problem_definitions import DEFINITIONS
from agentbus._inspection._turns import TurnFinder
from agentbus._turns._addresses import TurnAddress
from agentbus._turns._codec import SUBMITTED_FORMAT, TurnAsked
from agentbus._turns._journal_writer import key_of
from agentbus.demos._temporary_realm import secured
from agentbus.entities._timeline import KeyTimeline
from agentbus.errors import TurnCancelled
from agentbus.messaging._durable._dead_letters import DeadLetter, DeadLetters
from agentbus.monitoring._dashboard import _agent_problems
from agentbus.security import Identity
from agentbus.security.realm._permissions import Layout
from harness.waiting import poll_until, until

from .orders import SECRET, Accounts, Checkout, Mailer, Purchase, confirm_orders, pay, sell
from .test_dashboard import act, opened, quick_rounds, server, url, view  # noqa: F401 - fixtures

# ruff: noqa: F811

pytestmark = pytest.mark.slow


def path(name, parameters):
    return f"{name}?{urlencode(parameters)}"


def steps(shown):
    return [(each["name"], each["status"]) for each in shown["timeline"]["entries"] if each["kind"] == "step"]


def has_stage(stage):
    return lambda shown: shown["timeline"] and shown["timeline"]["stage"] == stage


async def search_and_retry(page, node, checkout):
    turn = await sell(node, "A-1", "boat")
    target = path(
        *(await view(page, "search?q=A-1", lambda v: v["rows"] and v["rows"][0]["stage"] == "failed"))["open"]
    )
    failed = await view(page, target)
    assert steps(failed) == [("charge", "done"), ("ship", "failed")]
    assert json.loads(failed["timeline"]["input"]) == {"order": "A-1", "item": "boat"}
    assert "KeyError: 'boat'" in failed["timeline"]["error"]
    assert SECRET not in json.dumps(failed)

    checkout.fixed = True
    assert (await act(page, "retry-turns", **failed["timeline"]["place"])).json() == {"text": "Retried 1 turn"}
    assert (await turn.result()).item == "boat"
    retried = await view(page, target, lambda v: v["timeline"]["status"] == "completed")
    assert steps(retried) == [("charge", "done"), ("ship", "failed"), ("ship", "done")]
    assert (await view(page, "search?q=A-1"))["open"][1]["id"] == retried["timeline"]["id"]
    assert (await act(page, "retry-turns", **failed["timeline"]["place"])).status_code == 409
    assert (checkout.charges, checkout.shipped) == (1, ["boat"])


async def test_with_identities_an_operator_searches_reads_and_retries_and_others_do_not(tmp_path):
    checkout = Checkout()
    async with secured(tmp_path, Layout(realm="shop", entities=("accounts",))) as realm:
        identities = {role: Identity.load(realm.identity(role, [], role=role)) for role in ("operator", "observer")}
        back = Identity.load(realm.identity("back", ["checkout", "accounts"]))
        async with Node(identity=back, agents=[checkout, Accounts()], drain_s=0.1) as node:
            async with opened(tmp_path, identity=identities["operator"]) as page:
                await search_and_retry(page, node, checkout)
                await pay(node, "K-1", 5)
                target = path(*(await view(page, "search?q=K-1", lambda v: v["open"]))["open"])
                await view(page, target, lambda v: v["searched"] and '"cents": "5"' in v["timeline"].get("state", ""))
                await view(page, "turns", lambda v: v["counts"] == {"ended": 2})
            async with opened(tmp_path, identity=identities["observer"]) as page:
                for each in ("search?q=A-1", "turns", target):
                    assert "Use an operator's identity" in (await page.get(f"/api/{each}")).text
                assert (await view(page, "turn?id=A-1"))["timeline"] is None
                assert (await act(page, "retry-turns", id="A-1")).status_code == 403


async def test_turns_are_listed_by_stage_and_can_be_cancelled_or_dismissed(tmp_path, url):
    async with opened(tmp_path, url) as page, Node(url, realm="shop", agents=[Checkout()], drain_s=0.1) as node:
        items = {"A-1": "boat", "A-2": "preorder", "A-3": "endless", "A-4": "oars"}
        turns = {order: await sell(node, order, item) for order, item in items.items()}
        await view(page, "turns", lambda v: v["counts"] == {"failed": 1, "waiting": 1, "running": 1, "ended": 1})
        for stage, order in zip(("failed", "waiting", "running", "ended"), items, strict=True):
            assert [row["name"] for row in (await view(page, f"turns?state={stage}"))["rows"]] == [order]
        assert [row["name"] for row in (await view(page, "turns?q=keyerror&page=99"))["rows"]] == ["A-1"]
        finder = await TurnFinder.open(node)
        listed = [*await finder.failed(), *await finder.unfinished()]
        assert all(each in list(page.dashboard.views.turns.turns()) for each in listed)
        talks = await view(page, "conversations")
        assert (talks["conversations"], talks["running"], talks["sum"]["turns"]) == ([], [], 0)

        cards = (await view(page, "problems", lambda v: "failed_turns" in json.dumps(v)))["problems"]
        assert [(await view(page, path(*card["view"])))["timeline"]["name"] for card in cards] == ["A-1"]

        sleeping = (await view(page, "turn?id=A-2"))["timeline"]
        assert [each["name"] for each in sleeping["entries"] if each["status"] == "waiting"] == ["900 s"]
        async with opened(tmp_path, url, read_only=True) as locked:
            for action in ("cancel", "retry-turns", "dismiss-turns", "skip"):
                assert (await act(locked, action, id="A-1")).status_code == 403
        assert (await act(page, "cancel", **sleeping["place"])).is_success
        with pytest.raises(TurnCancelled):
            await turns["A-2"].result()
        assert "already completed" in (await act(page, "cancel", id="A-4")).text
        assert (await act(page, "retry-turns", id="A-1", resolution="other")).status_code == 400
        assert (await act(page, "dismiss-turns", id="A-1")).is_success
        await view(page, "turns", lambda v: v["counts"] == {"running": 1, "ended": 3})


async def test_request_without_a_host_is_found(tmp_path, url):
    async with Node(url, realm="shop") as node, opened(tmp_path, url) as page:
        assert (await view(page, "search?q=A-1", lambda v: v["complete"]))["rows"] == []
        await sell(node, "A-1", "boat")
        waiting = await view(page, path(*(await view(page, "search?q=A-1"))["open"]), has_stage("waiting"))
        assert json.loads(waiting["timeline"]["input"]) == {"order": "A-1", "item": "boat"}
        refusal = (await act(page, "cancel", **waiting["timeline"]["place"])).text
        assert "only its agent 'checkout' can cancel it" in refusal
        assert "If the name is misspelled" in refusal


async def test_request_to_a_misspelled_agent_shows_its_type_and_can_be_submitted_again(tmp_path, url):
    async with Node(url, realm="shop", agents=[Checkout()]) as node, opened(tmp_path, url) as page:
        address = TurnAddress("chekout", "sell", "A-1")
        foreign = TurnAsked.Submission(id="A-1", type="elsewhere.Purchase")
        asked = TurnAsked(format=SUBMITTED_FORMAT, request=b"\x08\x01", submission=foreign)
        await node.publish(asked, topic=address.topic, durable=True)
        assert (await view(page, "turn?id=A-1"))["timeline"]["input"] == "(elsewhere.Purchase, 2 bytes)"
        assert (await (await sell(node, "A-1", "oars")).result()).item == "oars"


async def test_spaces_around_an_id_count_only_if_they_are_stored(tmp_path, url):
    async with Node(url, realm="shop", agents=[Checkout(), Accounts()]) as node, opened(tmp_path, url) as page:
        for order in ("pad ", "both", " both"):
            await (await sell(node, order, "oars")).result()
        await pay(node, "k pad ", 5)
        stored = {"pad ": "pad ", " pad ": "pad ", "k pad ": "k pad ", " both": " both", "\tboth  ": "both"}
        for typed, name in stored.items():
            found = await view(page, path("search", {"q": typed}), lambda v: v["rows"])
            assert [row["name"] for row in found["rows"]] == [name]
        assert (await view(page, path("search", {"q": "  "})))["rows"] == []


async def purge_journal(node, turn):
    bucket = (await TurnFinder.open(node)).bucket
    for key in await bucket.keys(f"{key_of('checkout', turn)}.*"):
        await bucket.purge(key)


async def test_page_of_a_failed_turn_without_a_journal_follows_its_retry(tmp_path, url):
    checkout = Checkout()
    async with Node(url, realm="shop", agents=[checkout]) as node:
        await sell(node, "A-1", "boat")
        finder = await TurnFinder.open(node)
        await poll_until(finder.failed)
        (failed,) = await finder.failed()
        await purge_journal(node, failed.id)
        async with opened(tmp_path, url) as page:
            target = path(*(await view(page, "search?q=A-1", lambda v: v["open"]))["open"])
            assert steps(await view(page, target)) == [("charge", "done"), ("ship", "failed")]
            checkout.fixed = True
            assert (await act(page, "retry-turns", id=failed.id, agent="checkout")).is_success
            retried = await view(page, target, has_stage("ended"))
    assert steps(retried) == [("charge", "inherited"), ("ship", "done")]


async def test_index_forgets_what_was_removed_while_nobody_watched(tmp_path, url, monkeypatch):
    async with Node(url, realm="shop", agents=[Checkout()], drain_s=0.1) as node, opened(tmp_path, url) as page:
        await (await sell(node, "A-1", "oars")).result()
        (row,) = (await view(page, "turns", lambda v: v["counts"] == {"ended": 1}))["rows"]
        await purge_journal(node, row["view"][1]["id"])
        monkeypatch.setattr(_turn_index, "FORGOTTEN_S", 0)
        await view(page, "turns", lambda v: v["complete"] and not v["rows"])


async def test_blocked_key_has_one_card_that_leads_to_its_state_and_its_blocker(tmp_path, url, monkeypatch):
    monkeypatch.setattr("agentbus.entities._copy_status.STALLED_S", 0.5)
    monkeypatch.setattr(_agent_problems, "TREND_S", 0.5)
    monkeypatch.setitem(DEFINITIONS, "stalled", replace(DEFINITIONS["stalled"], for_s=0.2))
    async with Node(url, realm="shop", agents=[Accounts()], drain_s=0.1) as node, opened(tmp_path, url) as page:
        await pay(node, "fine", 7)
        await pay(node, "K <1>", 5, -1, 2)
        (card,) = (await view(page, "problems", lambda v: "is blocked" in json.dumps(v)))["problems"]
        assert [each["title"] for each in card["effects"]] == ["The key K <1> of accounts is blocked"]
        assert "K <1>" not in (await page.get("/metrics")).text
        shown = await view(page, path(*card["view"]), lambda v: v["searched"])
        assert (shown["timeline"]["status"], json.loads(shown["timeline"]["state"])["cents"]) == ("retrying", "5")
        assert shown["blocker"]["error"] == "ValueError: the amount is negative"
        kinds = [(each["kind"], each["status"]) for each in shown["timeline"]["entries"] if each["kind"] != "attempt"]
        assert kinds == [("event", "stored"), ("event", "waiting"), ("event", "waiting"), ("reminder", "pending")]

        assert (await act(page, "skip", agent="accounts", key="K <1>")).is_success
        await pay(node, "K <1>", 1)
        expected = ["stored", "failed", "stored", "stored"]
        await view(
            page,
            path(*card["view"]),
            lambda v: [each["status"] for each in v["timeline"]["entries"] if each["kind"] == "event"] == expected,
        )
        assert (await view(page, "search?q=K+<1>"))["open"] == card["view"]
        assert (await view(page, "key?agent=nobody&key=x"))["timeline"] is None

        await pay(node, "hanging", 0)
        await view(page, "problems", lambda v: "The key hanging of accounts is blocked" in json.dumps(v))


async def test_search_pauses_the_reading_of_a_keys_events_which_then_continues(tmp_path, url, monkeypatch):
    examine = KeyTimeline._examine
    examined = []

    async def hang_once(reader, stored, pools):
        examined.append(stored.sequence)
        if len(examined) == 2:
            await asyncio.Event().wait()
        await examine(reader, stored, pools)

    monkeypatch.setattr(KeyTimeline, "_examine", hang_once)
    monkeypatch.setattr("agentbus.monitoring._dashboard._timeline_views.SEARCH_S", 3600)
    async with Node(url, realm="shop", agents=[Accounts()]) as node, opened(tmp_path, url) as page:
        await pay(node, "K", 1, 2, 3)
        await view(page, "search?q=K", lambda v: v["open"])
        begun = await view(page, "key?agent=accounts&key=K", lambda _: len(examined) == 2)
        assert (begun["searched"], "state" in begun["timeline"]) == (False, True)
        await view(page, "search?q=other")
        entries = (await view(page, "key?agent=accounts&key=K", lambda v: v["searched"]))["timeline"]["entries"]
    assert [json.loads(each["value"])["cents"] for each in entries if each["kind"] == "event"] == ["1", "2", "3"]


@pytest.mark.parametrize(("resolution", "charges"), [("recorded", 1), ("new", 2)])
async def test_turn_that_its_hook_has_undone_is_retried_only_with_a_decision(tmp_path, url, resolution, charges):
    class Refunding(Checkout):
        @on_final_failure(Checkout.sell)
        async def refund(self, failed, ctx):
            await ctx.publish(failed.message, durable=True)

    checkout = Refunding()
    async with Node(url, realm="shop", agents={"checkout": checkout}) as node, opened(tmp_path, url) as page:
        await sell(node, "A-1", "boat")
        await view(page, "turn?id=A-1", has_stage("failed"))
        checkout.fixed = True
        assert "--as-new" in (await act(page, "retry-turns", id="A-1")).json()["error"]["message"]
        assert (await act(page, "retry-turns", id="A-1", resolution=resolution)).is_success
        await until(lambda: checkout.shipped)
    assert checkout.charges == charges


async def test_letters_and_failed_turns_share_a_list_in_which_one_letter_is_found(tmp_path, url):
    checkout, mailer = Checkout(), Mailer()
    async with Node(url, realm="shop", agents=[checkout, mailer]) as node, opened(tmp_path, url) as page:
        await confirm_orders(node, 131)
        for order in ("A-1", "B-007"):
            await sell(node, order, "boat")
        found = await view(page, "dead-letters", lambda v: (v["count"], v["turn_count"]) == (131, 2))
        letters, turns = found["groups"]
        assert (turns["error_type"], turns["behavior"], turns["count"]) == ("KeyError", "checkout.sell", 2)
        pages = [await view(page, path("dead-letters", {"group": letters["group"], "page": n})) for n in (1, 2, 3)]
        assert len({row["name"] for each in pages for row in each["rows"]}) == 131
        assert (await view(page, "dead-letters?q=Mailer.confirm"))["count"] == 131
        assert [row["kind"] for row in (await view(page, "search?q=B-007"))["rows"]] == ["turn", "dead letter"]
        assert (await view(page, "search?q=B-00"))["rows"] == []
        (row,) = (await view(page, "dead-letters?q=b-042"))["rows"]
        assert (await view(page, "search?q=70042"))["open"] == row["view"]

        mailer.fixed = checkout.fixed = True
        assert (await act(page, "retry", number=int(row["view"][1]["number"]))).is_success
        await until(lambda: mailer.sent == ["B-042"])
        checkout.fixed = False
        await sell(node, "later", "boat")
        await view(page, "dead-letters", lambda v: (v["count"], v["turn_count"]) == (130, 3))
        checkout.fixed = True
        assert (
            "Retried 2 turns" in (await act(page, "retry-turns", group=turns["group"], through=turns["through"])).text
        )
        await view(page, "turns?state=failed", lambda v: [row["name"] for row in v["rows"]] == ["later"])


async def test_interrupted_retry_says_how_many_letters_were_retried(tmp_path, server, monkeypatch):
    retry = DeadLetters.retry

    async def retry_and_kill_the_broker(letters, number, **options):
        await retry(letters, number, **options)
        if number == 2:
            server.kill()
            monkeypatch.setattr("agentbus.transports._domains.uplink_hint", lambda _: "a short timeout")
            monkeypatch.setattr("agentbus.transports._domains.UPLINK_S", 0.5)

    async with opened(tmp_path, server.url) as page:
        async with Node(server.url, realm="shop", agents=[Mailer()]) as node:
            await confirm_orders(node, 5)
            through = (await view(page, "dead-letters", lambda v: v["count"] == 5))["through"]
        monkeypatch.setattr(DeadLetters, "retry", retry_and_kill_the_broker)
        refusal = await act(page, "retry", through=through)
        assert refusal.json()["error"]["message"].startswith("Retried 2 of 5 dead letters. The action was then inter")
        assert "not reachable" in (await page.get("/api/turn?id=A-1")).text
        monkeypatch.undo()
        server.start()
        await view(page, "history?q=retried+2+of+5", lambda v: v["entries"])


NESTED = Struct()
NESTED.update({"order": {"id": "Ö-7"}})


@pytest.mark.parametrize(
    ("body", "headers", "expected"),
    [
        (Purchase(order="A-1", item="two\nlines", customer=42).SerializeToString(), {}, {"A-1", "two\nlines", "42"}),
        (NESTED.SerializeToString(), {}, {"order", "id", "Ö-7"}),
        (b'{"order": {"ids": ["\\u00d6-7", 42]}}', {"Content-Type": "application/json"}, {"Ö-7", "42"}),
        (b"{", {"Content-Type": "application/json"}, set()),
        (b"\xff\xff", {}, set()),
    ],
)
def test_values_of_a_letter_are_found_without_its_type(body, headers, expected):
    texts = dict.fromkeys(("consumer", "behavior", "reason", "subject"), "")
    letter = DeadLetter(number=1, attempts=1, time_s=0, sequence=1, body=body, headers=headers, **texts)
    assert set(payload_values(letter)) == expected
