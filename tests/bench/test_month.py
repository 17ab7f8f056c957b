"""The checks of `bench.endurance.month` detect lost and doubled effects, failed calls, idle workers and growth."""

import asyncio
import math
from collections import defaultdict
from contextlib import closing
from http.server import HTTPServer

import httpx
import pytest

from agentbus import Node
from bench.endurance.month import bank
from bench.endurance.month.audit import Restore, Statement, audit, bill_ratio
from bench.endurance.month.calls import Calls, call_figures
from bench.endurance.month.first_release import CARRIERS, shipping_cost
from bench.endurance.month.growth import Measurement, Size, trends
from bench.endurance.month.labels import KINDS, Label, batch_figures, share_figures
from bench.endurance.month.records import read
from bench.refunds.shop import confirmation

REFUNDED = "0"
REJECTED = "5"
KEPT = "10"


@pytest.fixture
def records():
    """Three orders with separate accounts. Each starts at the second of its number, and takes a second."""
    found = defaultdict(list)
    for order in (REFUNDED, REJECTED, KEPT):
        answer = confirmation(order) if order == REFUNDED else ""
        found["order"].append({"order": order, "at_s": int(order), "cents": 700, "wants_refund": order != KEPT})
        found["finished"].append({"order": order, "at_s": int(order) + 1, "answer": answer})
        found["charge"].append({"order": order, "key": order})
        found["shipment"].append({"order": order, "key": order})
    found["decision"] = [{"order": each, "key": each, "approved": each == REFUNDED} for each in (REFUNDED, REJECTED)]
    found["payout"] = [{"order": REFUNDED, "key": "first"}]
    return found


@pytest.fixture
def statement():
    orders = {REFUNDED: [700, 1, 1, 1], REJECTED: [700, 1, 1, 0], KEPT: [700, 1, 1, 0]}
    balances = {"0": 0, "1": 700, "2": 700}
    return Statement(orders=orders, accounts=balances, books=dict(balances), dead_letters=0)


@pytest.fixture
def run_folder(tmp_path, monkeypatch):
    (tmp_path / "machine").mkdir()
    monkeypatch.chdir(tmp_path / "machine")
    return tmp_path


def missed(figures):
    return [figure.name for figure in figures if not figure.met]


def wrong(*arguments, **options):
    return [difference.partition(":")[0] for difference in audit(*arguments, **options).differences]


def test_audit_accepts_a_call_that_is_repeated_with_its_key(records, statement):
    records["payout"] *= 2
    findings = audit(records, statement)
    assert findings.differences == []
    assert (findings.orders, findings.cents, findings.refunds, findings.rejections) == (3, 1400, 1, 1)


@pytest.mark.parametrize("times", [0, 2])
@pytest.mark.parametrize("field", range(4))
def test_audit_detects_a_lost_or_doubled_change_of_an_order(records, statement, field, times):
    statement["orders"][REFUNDED][field] *= times
    assert wrong(records, statement) == ["order 0, state"]


@pytest.mark.parametrize("times", [0, 2])
@pytest.mark.parametrize(("agent", "kind"), [("accounts", "entity"), ("books", "singleton")])
def test_audit_detects_lost_or_doubled_money(records, statement, agent, kind, times):
    statement[agent]["2"] *= times
    assert wrong(records, statement) == [f"account 2, {kind}"]


@pytest.mark.parametrize("times", [0, 2])
@pytest.mark.parametrize("kind", ["charge", "shipment", "decision", "payout"])
def test_audit_detects_a_lost_or_doubled_outside_effect(records, statement, kind, times):
    records[kind][:1] = [records[kind][0] | {"key": f"new-{number}"} for number in range(times)]
    assert f"order 0, {kind}s" in wrong(records, statement)


def test_audit_detects_a_shared_key_a_rejected_payout_and_a_dead_letter(records, statement):
    records["shipment"][2]["key"] = REFUNDED
    records["payout"].append({"order": REJECTED, "key": "second"})
    statement["dead_letters"] = 1
    assert wrong(records, statement) == ["order 5, payouts", "order 10, shipments", "dead letters"]


def test_audit_accepts_an_open_order_only_before_the_end(records, statement):
    records["finished"].pop()
    assert wrong(records, statement, until_s=20) == []
    assert wrong(records, statement) == ["order 10, finished"]


def test_audit_of_a_restore_excludes_only_the_orders_that_were_open_during_the_backup(records, statement):
    restore = Restore(backup_start_s=5.5, backup_end_s=7, restored_s=20)
    assert wrong(records, statement, restore=restore) == [
        "order 10, state",
        "account 2, entity",
        "account 2, singleton",
    ]
    nothing = dict.fromkeys("012", 0)
    empty = {order: [0] * 4 for order in statement["orders"]}
    statement.update(orders=empty, accounts=nothing, books=nothing)
    assert wrong(records, statement, restore=restore) == ["order 0, state"]


async def test_failed_call_is_counted_and_misses_the_target(run_folder):
    async with Node("memory://month") as node:
        with closing(Calls()) as calls:
            await calls.once("event", node.publish(Label()))
            await calls.once("request", node.request(Label(), Label, to="absent"))
    figures = call_figures(read(run_folder), math.inf, math.inf)
    assert [(each.value, each.met) for each in figures] == [(2, True), (0, True), (1, False)]


@pytest.mark.parametrize(
    ("start_s", "end_s", "excused"), [(8, 9, False), (9, 11, True), (19, 30, True), (21, 22, False)]
)
def test_failed_call_is_excused_only_while_a_machine_is_lost(start_s, end_s, excused):
    found = defaultdict(list, failure=[{"start_s": start_s, "at_s": end_s}])
    _, unplanned, planned = call_figures(found, lost_s=10, replaced_s=20)
    assert (unplanned.value, planned.met) == (excused, excused)


@pytest.mark.parametrize("kind", KINDS)
def test_scaling_detects_an_added_worker_that_takes_no_work_of_one_kind(kind):
    started = [{"kind": each, "node": node} for each in KINDS for node in "abc"]
    assert missed(share_figures(started, ["b", "c"])) == []
    started.remove({"kind": kind, "node": "c"})
    assert missed(share_figures(started, ["b", "c"])) == [f"scaling: smallest share of an added worker, % of {kind}s"]


def test_batch_detects_an_unfinished_and_a_repeated_label():
    labels = [{"batch": batch, "kind": kind, "number": 0} for batch in ("old", "new") for kind in KINDS]
    found = defaultdict(list, printing=[*labels, labels[-1]], printed=labels[:-1])
    assert missed(batch_figures(found, "old", 1)) == []
    assert missed(batch_figures(found, "new", 1)) == ["new: unfinished labels of 3", "new: repeated labels"]


@pytest.mark.parametrize(("fault", "keys"), [(bank.LOST_REPLY, ["first", "second"]), (bank.OVERLOAD, ["second"])])
async def test_bank_charges_despite_a_lost_reply_but_not_in_an_overload(run_folder, fault, keys):
    with HTTPServer(("127.0.0.1", 0), bank.Teller) as server:
        url = f"http://127.0.0.1:{server.server_port}"
        async with httpx.AsyncClient(base_url=url, timeout=60, trust_env=False) as client:
            for key, state in (("first", fault), ("second", "")):
                (run_folder / bank.FAULT_FILE).write_text(state)
                call = bank.post(client, "charge", KEPT, key)
                await asyncio.gather(call, asyncio.to_thread(server.handle_request), return_exceptions=True)
    found = read(run_folder)
    assert [each["key"] for each in found["charge"]] == keys
    assert [each["error"] for each in found["bank error"]] == [bank.ERRORS[fault]]


def test_bill_includes_a_job_that_was_paid_twice():
    _, second, _ = sorted(shipping_cost(carrier, KEPT) for carrier in CARRIERS)
    assert bill_ratio([{"order": KEPT, "price": second}] * 2) == 2


def test_extrapolation_continues_growth_and_ignores_shrinking():
    early = Measurement(20, {"grows": Size(20, 1000), "shrinks": Size(9, 10)})
    late = Measurement(60, {"grows": Size(60, 1000), "shrinks": Size(5, 10), "new": Size(40)})
    years = {each.name: (each.year, each.fits) for each in trends(early, late)}
    assert years == {"grows": (1000, False), "shrinks": (5, True), "new": (980, True)}
