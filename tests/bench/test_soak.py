"""The soak test: its short version, and what it says of numbers worked out by hand."""

from __future__ import annotations

from io import StringIO

import pytest
from rich.console import Console

from bench.soak import report
from bench.soak.course import Outcome, soak
from bench.soak.growth import grown, quarters
from bench.soak.plan import Plan, lasting
from bench.soak.tally import Sent, events, requests
from bench.soak.vitals import Vitals

MIB = 1 << 20


@pytest.mark.slow
async def test_what_must_not_be_lost_outlives_restarts_of_the_broker_and_failures_of_an_agent() -> None:
    plan = Plan(rounds=80, round_s=0.02, sample_every=20, restarts=3, fail_every=20)
    found = await soak(plan)
    assert [row for row in found.rows if not row.right] == []
    durable = next(row for row in found.rows if row.kind == "durable events")
    assert (durable.sent, durable.arrived, durable.errors) == (4 * 80 * 5, 4 * 80 * 5, {})
    assert [len(samples) for samples in found.vitals] == [4] * 4
    assert found.agent_restarts > 0


def test_an_event_is_lost_for_each_agent_that_did_not_get_it_unless_its_sender_knows() -> None:
    sent = [Sent(count=3, errors=[(1, "NotConnected")]), Sent(count=2)]
    heard = [{0: b"\1\0\1", 1: b"\1\3"}, {0: b"\1"}]
    live = events("live", sent, heard, durable=False)
    assert (live.sent, live.arrived, live.lost, live.twice) == (8, 5, 3, 2)
    assert live.errors == {"NotConnected": 1}
    assert not live.right  # a live event came twice


def test_durable_events_may_come_twice_and_not_be_lost() -> None:
    assert events("durable", [Sent(count=2)], [{0: b"\1\2"}], durable=True).right
    assert not events("durable", [Sent(count=2)], [{0: b"\1"}], durable=True).right


def test_requests_must_end_and_be_handled_once() -> None:
    ended = requests("requests", [Sent(count=3, errors=[(2, "Busy")])], [{0: b"\1"}, {0: b"\0\1"}])
    assert (ended.sent, ended.arrived, ended.lost, ended.twice, ended.right) == (3, 2, 0, 0, True)
    assert not requests("requests", [Sent(count=3, wrong=[(2, "a wrong result")])], [{0: b"\1\1"}]).right
    assert not requests("requests", [Sent(count=1)], [{0: b"\1"}, {0: b"\1"}]).right


def test_growth_is_told_from_the_second_quarter_to_the_last() -> None:
    warming = [Vitals(20 * MIB + number, 9, 9, 3) for number in range(4)]
    steady = [Vitals(50 * MIB, 15, 8, 3)] * 8
    assert grown(quarters([*warming, *steady, *[Vitals(50 * MIB, 15, 8, 3)] * 4])) == []
    assert grown(quarters([*warming, *steady, *[Vitals(60 * MIB, 16, 8, 3)] * 4])) == ["memory", "descriptors"]


def test_a_long_plan_fills_what_nodes_remember_before_it_measures() -> None:
    assert lasting(1200.0).tells_growth
    assert not lasting(600.0).tells_growth
    assert lasting(1200.0).restarts == 11


def test_a_plan_of_a_second_has_samples_for_each_quarter_and_restarts() -> None:
    plan = lasting(1.0)
    assert (plan.rounds, plan.sample_every, plan.restarts_at) == (15, 1, (5, 10))


def test_the_end_is_a_table_of_what_each_process_needs_and_of_the_messages() -> None:
    samples = [Vitals(50 * MIB, 15, 8, 3)] * 12 + [Vitals(50 * MIB, 15, 20, 3)] * 4
    rows = [
        requests("requests", [Sent(count=3, errors=[(2, "Busy")])], []),
        events("events", [Sent()], [], durable=True),
    ]
    outcome = Outcome(
        vitals=[samples], sent=[], rows=rows, counted_lost=0, unconfirmed=0, agent_restarts=2, broker_restarts=1
    )
    written = StringIO()
    console = Console(width=120, file=written)
    console.print(report.processes(outcome, lasting(1200.0)), report.messages(outcome))
    lines = [" ".join(line.replace("│", " ").split()) for line in written.getvalue().splitlines()]
    assert "0 50.0, 50.0, 50.0 MiB 15, 15, 15 8, 8, 20 3, 3, 3 tasks" in lines
    assert "requests 3 2 1 0 0 yes" in lines
    assert next(report.remarks(outcome)) == "requests: 1 Busy"
    assert not report.wrong(outcome.rows)
    assert report.grows(outcome, lasting(1200.0))
    assert not report.grows(outcome, lasting(60.0))
