"""This version opens the data of format version 7, and finishes the work that a crash has left: ``make released``.

The release e9b7e353 writes the data in each run, because receipts, turns and identities expire. The checks use only
replies, idempotency keys and commands, so they do not depend on how this version stores or repeats its work.
"""

import shutil
from itertools import pairwise
from pathlib import Path

import pytest

from agentbus.conversations import Part
from harness.waiting import poll_until

from . import format7
from .format5 import WAIT_S, command
from .format6 import admin
from .format7 import INTERVAL_S, PAID, Names, Query, balances, calls_of, feed, names_of, profile_entries, sell
from .releases import ReleasedRealm, run_command, run_writer, source_of

RELEASE = source_of("e9b7e353")
ENDINGS = ("saved", "unsaved", "dead", "retrying", "interrupted", "waiting")
RESUMED_TURNS = names_of("retrying", "interrupted", "sleeping", "parked", kinds=["turn"])
TURNS = [*RESUMED_TURNS, *names_of("completed", "failed", "reopened", kinds=["turn"])]

pytestmark = [pytest.mark.timeout(600), pytest.mark.usefixtures("working_directory")]


def store(url, rule, link):
    """Let the release crash, and add what its commands show afterwards to the saved facts."""
    stored = run_writer(RELEASE, format7, "work", url, rule)
    run_writer(RELEASE, format7, "waiting_events", url)
    [stored.leap] = run_command(RELEASE, f"entity show series leap {link}")
    [stored.tomorrow] = run_command(RELEASE, f"turn show turn-tomorrow {link}")
    return stored


class Upgrade:
    """Runs the application with this version, and compares its work with the facts that the release has saved."""

    def __init__(self, url, rule, link, stored, records_of):
        self.stored = stored
        self.work = format7.Work("new", strict=rule == "strict")
        self.agents = format7.application(self.work)
        self.node = format7.node_of(url, self.agents)
        self.operator = admin(url)
        self.records_of = lambda line: records_of(f"{line} {link}")

    async def check(self):
        async with self.node, self.operator:
            await self.check_profiles()
            await self.until_finished(*names_of("retrying", "interrupted", "waiting"), *RESUMED_TURNS)
            await self.check_dead_letters()
            await self.check_turns()
            await self.check_sleeps()
            await self.check_series()
            await self.check_states()
            await self.check_effects()
            assert await self.records_of("dead ls") == await self.records_of("turn ls --failed") == []

    async def until_finished(self, *names):
        try:
            await poll_until(lambda: {*names} <= self.work.finished)
        except TimeoutError:
            pytest.fail(f"this work was not finished: {sorted({*names} - self.work.finished)}")

    async def check_profiles(self):
        """The nightly backup is an anomaly only for the metric that the release has not learned."""

        async def has_saved():
            return await profile_entries(self.operator) != before

        alarms = self.agents["alarms"]
        before = await profile_entries(self.operator)
        feed(alarms, "disk", 96, 99)
        await poll_until(has_saved, WAIT_S)  # A profile is saved only after it was restored.
        feed(alarms, "disk", 99, 118)
        feed(alarms, "unknown", 96, 118)
        await poll_until(lambda: alarms.status("unknown").alarms, WAIT_S)
        assert alarms.status("disk").alarms == {}

    async def check_dead_letters(self):
        letters = await self.operator.dead_letters.ls()
        assert sorted((letter.behavior, letter.attempts) for letter in letters) == [
            ("keyed.remember", 5),
            ("keyed.take", 5),
            ("ordinary.take", 5),
            ("series.tick", 5),
            ("singleton.take", 5),
        ]
        assert all("a bug" in letter.reason and "format7.py" in letter.traceback for letter in letters)
        assert self.work.keys.keys().isdisjoint(names_of("dead"))
        await self.records_of("dead retry --all")
        await self.until_finished(*names_of("dead"))

    async def check_turns(self):
        failed = await self.records_of("turn ls --failed")
        assert [(turn["agent"], turn["method"], "a bug" in turn["error"]) for turn in failed] == [
            ("clerk", "sell", True)
        ] * 2
        [retried] = await self.records_of("turn retry turn-failed")
        async with self.node.follow(retried["new_id"], Part) as reply:
            assert [part.text async for part in reply] == ["old invoice", "new payment"]
        for name in TURNS:
            payment = "old payment" if name == "turn-completed" else "new payment"
            assert await sell(self.node, name) == ["old invoice", payment], name

    async def check_sleeps(self):
        clerk = self.agents["clerk"]
        for name in ("turn-sleeping", "turn-parked"):
            assert clerk.woken_s[name] >= self.stored.due_s[name]
        [tomorrow] = await self.records_of("turn show turn-tomorrow")
        assert (tomorrow["activity"], tomorrow["wakes"]) == ("parked", self.stored.tomorrow["wakes"])
        assert "turn-tomorrow" not in clerk.woken_s

    async def check_series(self):
        """The calls of both versions and the retried dead letter cover each occurrence once."""
        [leap] = await self.records_of("entity show series leap")
        assert leap["reminders"] == self.stored.leap["reminders"] != []
        assert await calls_of(self.node, "leap") == []

        failed_call = format7.Call(**self.stored.failed_call)

        async def has_retried():
            return failed_call in await calls_of(self.node, "dead")

        await poll_until(has_retried, WAIT_S)
        for name in ("steady", "dead"):
            calls = sorted(await calls_of(self.node, name), key=lambda call: call.first_s)
            for call, following in pairwise(calls):
                assert following.first_s == pytest.approx(call.first_s + call.occurrences * INTERVAL_S, abs=0.001)
            assert calls[0].first_s < self.stored.crashed_s < calls[-1].first_s
            assert len({call.key for call in calls}) == len(calls)

    async def check_states(self):
        listed = await self.node.request(Query(), Names, to="singleton", timeout_s=WAIT_S)
        assert listed.names[:2] == ["singleton-saved", "checkpoint"]
        assert sorted(listed.names[2:]) == sorted(names_of(*ENDINGS[1:], kinds=["singleton"]))
        for name in names_of(*ENDINGS, kinds=("entity", "reminder")):
            assert (await self.node.request(Query(name=name), Names, to="keyed", timeout_s=WAIT_S)).names == [name]

    async def check_effects(self):
        names = [*names_of(*ENDINGS), *TURNS]
        assert await balances(self.node, *names) == dict.fromkeys(names, PAID)
        keys = {name: {*self.stored.keys.get(name, ()), *self.work.keys.get(name, ())} for name in names}
        assert {name: len(each) for name, each in keys.items()} == dict.fromkeys(names, 1)
        assert len(set().union(*keys.values())) == len(names)
        # Finished work has not run again. The ordinary agent's last acknowledgement may have been lost in the crash.
        finished = [*names_of("saved"), "entity-unsaved", "reminder-unsaved", "turn-completed"]
        assert self.work.keys.keys().isdisjoint(finished)
        for name in names_of("retrying"):
            assert self.work.attempts[name][0] >= 5, name


@pytest.mark.parametrize(
    ("rule", "ending"),
    [
        ("default", "crash"),
        ("strict", "backup"),
        pytest.param("strict", "crash", marks=pytest.mark.extended),
        pytest.param("default", "backup", marks=pytest.mark.extended),
    ],
)
async def test_work_continues_exactly_without_identities(server, records_of, tmp_path_factory, rule, ending):
    link = f"--url {server.url}"
    stored = store(server.url, rule, link)
    if ending == "backup":
        run_command(RELEASE, f"backup work.backup {link}")
        server.kill()
        server.folder = tmp_path_factory.mktemp("empty")
        server.start()
        await command(f"restore work.backup {link}")
    await Upgrade(server.url, rule, link, stored, records_of).check()


@pytest.mark.parametrize(
    ("rule", "ending"),
    [
        ("strict", "crash"),
        pytest.param("default", "backup", marks=pytest.mark.extended),
        pytest.param("default", "crash", marks=pytest.mark.extended),
        pytest.param("strict", "backup", marks=pytest.mark.extended),
    ],
)
async def test_work_continues_exactly_with_identities(records_of, rule, ending):
    realm = ReleasedRealm()
    link = "--identity admin.id"
    run_writer(RELEASE, format7, "realm", realm.url)
    with realm.server():
        stored = store(realm.url, rule, link)
        if ending == "backup":
            run_command(RELEASE, "backup work.backup --realm-dir realm")
    if ending == "backup":
        shutil.rmtree(Path("realm/servers/1/jetstream"))
    with realm.server():
        await command("restore work.backup --realm-dir realm" if ending == "backup" else "realm push realm")
        async with realm.enroller():
            await Upgrade(realm.url, rule, link, stored, records_of).check()
