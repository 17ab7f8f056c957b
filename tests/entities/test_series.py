"""A repeating reminder continues through outages and dead letters, and counts each occurrence once."""

import asyncio
from datetime import UTC, datetime
from itertools import pairwise

import pytest

from agentbus.entities import PendingReminder, _dead_reminders, _occurrences, _schedules, reminder
from agentbus.entities._codec import EntityTypes
from agentbus.entities._intake import LogIntake
from agentbus.entities._model import PARTITIONS, TYPES_KEY
from agentbus.storage import Bucket

from .guards.copies import start
from .journal import Ring, lines, note, simulated
from .test_reminder_rules import Scripted, retry_letters, then


def series(**options):
    return lambda ctx: ctx.remind("bill", Ring(text="bill"), **options)


class Billing(Scripted):
    """Lists each attempt in `calls`, and commits the number of its occurrences as a line."""

    def __init__(self, calls, takes_s=0.0, **script):
        super().__init__(**{"start": series(every_s=2), **script})
        self.calls = calls
        self.takes_s = takes_s

    @reminder(Ring)
    async def ring(self, ring, ctx):
        self.calls.append((ctx.delivery.stored_s, ctx.idempotency_key, ctx.occurrences))
        await asyncio.sleep(self.takes_s)
        await self.write(f"{ring.text} {ctx.occurrences}", ctx)


class Broken(Billing):
    is_fixed = False

    @reminder(Ring, max_deliver=1)
    async def ring(self, ring, ctx):
        await super().ring(ring, ctx)
        if not self.is_fixed:
            raise ValueError


@pytest.mark.slow
@pytest.mark.parametrize("takes_s", [0.1, 1.3])
@simulated
async def test_series_neither_drifts_nor_starves_its_key(sim, takes_s):
    node, _ = await start(sim, agent := Billing(calls := [], takes_s, start=series(every_s=0.5)))
    await lines(node, "k", "start")
    await sim.until(lambda: len(calls) == 30, every_s=0.1)
    await lines(node, "k", timeout_s=4)
    due_s = agent.times[0] + 0.5
    for time_s, _, occurrences in calls:
        assert time_s == due_s
        due_s += 0.5 * occurrences
    assert len({key for _, key, _ in calls}) == len(calls)


@pytest.mark.parametrize("options", [{"every_s": 3600}, {"cron": "0 * * * *"}])
@simulated
async def test_missed_occurrences_cause_one_call_even_if_it_sets_the_series_again(sim, options):
    node, _ = await start(sim, Billing([], **dict.fromkeys(("start", "bill 50"), series(**options))))
    await lines(node, "k", "start")
    await sim.stop("a")
    await sim.skip(50.5 * 3600)
    assert await lines(await sim.restart("a"), "k") == ["start", "bill 50"]


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("options", [{"every_s": 3600}, {"cron": "0 * * * *"}])
@pytest.mark.parametrize("events", ["cancel start", "delete start", "cancel once start", "start2", "cancel", "delete"])
@simulated
async def test_series_counts_only_the_downtime_before_the_event_that_changes_it(sim, options, events):
    script = {
        "start": series(**options),
        "start2": series(cron="10 * * * *", timezone="Europe/Paris"),
        "once": series(after_s=60),
        "cancel": lambda ctx: ctx.cancel_reminder("bill"),
        "delete": lambda ctx: ctx.delete(),
    }
    await start(sim, Billing(calls := [], **script))
    web = await sim.node("web")
    await lines(web, "k", "start")
    await sim.stop("a")
    await sim.skip(2.1 * 3600)
    for event in events.split():
        await note(web, "k", event)
    await sim.skip(8.4 * 3600)
    await sim.restart("a")
    await lines(web, "k")
    await sim.skip(3600)
    later = {"start2": [9, 1], "cancel": [], "delete": []}.get(events, [8, 1])
    assert [count for _, _, count in calls] == [2, *later]


@pytest.mark.parametrize("end", [{"after_s": 3.5 * 3600}, {"every_s": 3.5 * 3600}], ids=["single", "series"])
@simulated
async def test_series_counts_only_the_downtime_before_the_reminder_that_cancels_it(sim, end):
    script = {
        "start": series(every_s=3600),
        "limit": lambda ctx: ctx.remind("end", Ring(text="end"), **end),
        "end 1": lambda ctx: ctx.delete(),
    }
    node, _ = await start(sim, Billing(calls := [], **script))
    for text in "start", "limit":
        await lines(node, "k", text)
    await sim.stop("a")
    await sim.skip(10.5 * 3600)
    await lines(await sim.restart("a"), "k")
    assert [count for _, _, count in calls] == [3, 1]


@simulated
async def test_new_interval_with_its_own_start_counts_no_downtime_twice(sim):
    def change(ctx):
        ctx.remind("bill", Ring(text="double"), every_s=7200, after_s=7200)

    await start(sim, Billing([], start=series(every_s=3600), change=change))
    web = await sim.node("web")
    await lines(web, "k", "start")
    await sim.stop("a")
    await sim.skip(2.1 * 3600)
    await note(web, "k", "change")
    await sim.skip(8.4 * 3600)
    await sim.restart("a")
    assert await lines(web, "k") == ["start", "bill 2", "change", "double 4"]


@pytest.mark.slow
@pytest.mark.parametrize("is_cancelled", [False, True])
@simulated
async def test_count_waits_for_the_events_behind_a_long_backlog_of_other_keys(sim, monkeypatch, is_cancelled):
    async def read_slowly(*arguments, read=LogIntake.read):
        await asyncio.sleep(0.05)
        return (await read(*arguments))[:2]

    monkeypatch.setattr(LogIntake, "read", read_slowly)
    await start(sim, Billing(calls := [], start=series(every_s=3600), cancel=lambda ctx: ctx.cancel_reminder("bill")))
    web = await sim.node("web")
    await lines(web, "k", "start")
    await sim.stop("a")
    for hour in range(10):
        await sim.skip(3610)
        for number in range(4):
            await note(web, f"other{hour}.{number}", "x")
        if is_cancelled and hour == 6:
            await note(web, "k", "cancel")
    await sim.restart("a")
    await lines(web, "k")
    assert [count for _, _, count in calls] == [7 if is_cancelled else 10]


@pytest.mark.slow
@pytest.mark.parametrize("end", ["cancel", "delete", "change"])
@simulated
async def test_slow_series_among_events_reports_its_lag_and_counts_nothing_after_its_end(sim, end):
    script = {
        "start": series(every_s=0.25),
        "cancel": lambda ctx: ctx.cancel_reminder("bill"),
        "delete": lambda ctx: ctx.delete(),
        "change": series(every_s=3600),
    }
    node, service = await start(sim, Billing(calls := [], 1.3, **script))
    await lines(node, "k", "start")
    await sim.sleep(0.1)
    for _ in range(20):
        await note(node, "k", "event")
        await sim.sleep(0.25)
    await note(node, "k", end)
    await sim.sleep(8)
    assert service.statistics().overdue_reminders == 1
    assert (await lines(node, "k", timeout_s=30)).count("event") == (0 if end == "delete" else 20)
    assert sum(count for _, _, count in calls) == 20
    assert all(later[0] == pytest.approx(each[0] + 0.25 * each[2], abs=1e-4) for each, later in pairwise(calls))


@pytest.mark.parametrize("down_s", [2.5, 9])
@simulated
async def test_series_with_another_period_keeps_its_first_call(sim, down_s):
    def upgrade(ctx):
        ctx.remind("bill", Ring(text="paid"), every_s=600, after_s=0)

    node, _ = await start(sim, Billing([], **dict.fromkeys(("bill 1", "bill 4"), upgrade)))
    await lines(node, "k", "start")
    await sim.stop("a")
    await sim.sleep(down_s)
    assert (await lines(await sim.restart("a"), "k"))[2:] == ["paid 1"]


@simulated
async def test_start_that_has_just_passed_runs_once_even_if_the_series_is_set_again(sim):
    def subscribe(ctx):
        ctx.remind("bill", Ring(text="bill"), every_s=600, at=datetime.fromtimestamp(agent.times[0] - 1, UTC))

    node, _ = await start(sim, agent := Billing(calls := [], again=subscribe))
    for text in ("first", "again", "again"):
        await lines(node, "k", text)
        await sim.sleep(1)
    assert len(calls) == 1


@pytest.mark.parametrize(("options", "count"), [({}, 1), ({"after_s": 2}, 0), ({"from_now": True}, 0)])
@simulated
async def test_equal_interval_restarts_only_on_request(sim, options, count):
    node, _ = await start(sim, Billing(calls := [], start=series(every_s=2, **options)))
    for _ in range(2):
        await lines(node, "k", "start")
        await sim.sleep(1.5)
    assert len(calls) == count


@simulated
async def test_interrupted_call_keeps_its_key_and_its_count(sim):
    node, _ = await start(sim, Billing(calls := [], 0.5))
    await lines(node, "k", "start")
    await sim.until(lambda: calls)
    sim.crash("a")
    await sim.sleep(20)
    await sim.restart("a")
    await sim.until(lambda: len(calls) == 3)
    assert calls[0] == calls[1]
    assert calls[2][2] >= 10


@pytest.mark.parametrize("change", ["none", "start", "cancel", "replace", "delete"])
@simulated
async def test_dead_letters_of_a_series_can_be_retried_until_it_ends(sim, change):
    script = {"cancel": lambda ctx: ctx.cancel_reminder("bill"), "delete": lambda ctx: ctx.delete()}
    node, _ = await start(sim, Billing([]))
    await lines(node, "k", "start")
    await sim.stop("a")
    await sim.sleep(6.5)
    node, _ = await start(sim, agent := Broken(calls := [], replace=series(every_s=9), **script), "b")
    await sim.until(lambda: len(calls) == 2)
    await sim.sleep(0.1)
    agent.is_fixed = True
    await sim.until(lambda: len(calls) == 3)
    await lines(node, "k", change)
    await retry_letters(node)
    await lines(node, "k")
    assert [count for _, _, count in calls[:3]] == [3, 1, 1]
    assert [each[1:] for each in calls[3:]] == [each[1:] for each in calls[:2] if change in ("none", "start")]
    assert all(abs(retry[0] - call[0]) < 0.001 for retry, call in zip(calls[3:], calls, strict=False))
    await sim.sleep(2)
    assert len(calls) == (6 if change in ("none", "start") else 3)


@simulated
async def test_failing_series_displaces_only_its_own_dead_letters(sim, monkeypatch):
    monkeypatch.setattr(_dead_reminders, "MAX_REMINDERS", 2)
    node, _ = await start(sim, agent := Broken([], other=then("rent")))
    await lines(node, "k", "other")
    await lines(node, "k", "start")
    await sim.sleep(6.5)
    agent.is_fixed = True
    await retry_letters(node)
    assert await lines(node, "k") == ["other", "start", "rent 1", "bill 1"]


@simulated
async def test_handler_reads_the_pending_reminders(sim):
    seen = {}
    agent = Billing([], other=then("rent", 60), **{"bill 1": lambda ctx: seen.update(ctx.reminders)})
    node, _ = await start(sim, agent)
    await note(node, "k", "other")
    await note(node, "k", "start")
    await sim.until(lambda: seen)
    no_cron = {"cron": None, "timezone": None}
    assert list(seen.items()) == [
        ("bill", PendingReminder(due_s=agent.times[1] + 4, message=Ring(text="bill"), every_s=2, **no_cron)),
        ("rent", PendingReminder(due_s=agent.times[0] + 60, message=Ring(text="rent"), every_s=None, **no_cron)),
    ]


@simulated
async def test_series_continues_if_the_stored_record_lists_an_obsolete_entry(sim):
    web = await sim.node("web")
    await start(sim, Billing([]))
    await lines(web, "k", "start")
    await sim.stop("a")
    bucket = await Bucket.open(web, "entity-journal")
    record = EntityTypes.FromString((await bucket.get(TYPES_KEY)).value)
    recorded = list(record.types)
    record.types.append("reminder:repeating-series")
    await bucket.put(TYPES_KEY, record.SerializeToString())

    _, service = await start(sim, Billing(calls := []), "b")
    await sim.sleep(5)
    assert len(service.held) == PARTITIONS
    assert len(calls) >= 2
    assert list(service.types.recorded) == recorded


@simulated
async def test_zone_that_a_copy_lacks_blocks_only_its_key(sim, monkeypatch):
    monkeypatch.setattr(_occurrences, "RETRY_S", 1)
    await sim.sleep(57)
    node, _ = await start(sim, Billing(calls := [], start=series(cron="1 0 * * *", timezone="Etc/GMT")))
    await lines(node, "k", "start")
    with monkeypatch.context() as patch:
        patch.setattr(_schedules, "ZoneInfo", lambda name, real=_schedules.ZoneInfo: real(f"Missing/{name}"))
        await sim.sleep(5)
        assert await lines(node, "other", "x") == ["x"]
        assert not calls
    assert await lines(node, "k") == ["start", "bill 1"]
