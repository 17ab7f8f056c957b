"""The checker of `bench.partitions`: a small correct history passes, and each broken promise is found."""

from __future__ import annotations

import json
import math
import os
from collections.abc import Callable
from dataclasses import asdict, replace
from pathlib import Path

import pytest

from bench.partitions.__main__ import main
from bench.partitions.faults import FAULTS
from bench.partitions.figures import FIGURES, longest_pause_s
from bench.partitions.history import FUNDS, HOSTS, Episode, History, Record, Recorder
from bench.partitions.promises import Limit, Promise, check
from bench.partitions.terms import longest_gap_s, longest_overlap_s, work_of

Records = list[Record]
Change = Callable[[Records], Records]
EVENTS = [f"{host}-0" for host in HOSTS]


def call(kind: str, host: str, began_s: float, ended_s: float | None = None, error: str = "", **facts) -> Record:
    return Record(kind, host, began_s, began_s + 0.1 if ended_s is None else ended_s, error, facts)


def correct() -> Records:
    """Return a history with a fault from 10 to 20 s, after which every host makes each call once."""
    records = [
        call("episode", "runner", 10, 50, fault="minority", healed_s=20),
        call("streams", "operator", 5, replicas={"log": 3}),
        call("lease", "n1", 5, token=1),
        call("lease", "n2", 15, token=2),
        call("inside", "n1", 5, 14, key="long"),
        call("till saved", "n1", 9, token=1, number=4, restored=0),
        call("till saved", "n2", 22, token=2, number=5, restored=4),
    ]
    for number, host in enumerate(HOSTS, start=1):
        at_s, name = 20 + 5 * number, f"{host}-0"
        register = {"revision": number, "value": name}
        records += [
            *(call(kind, host, at_s, id=name) for kind in ("publish", "handled", "write", "input", "lock", "pay")),
            *(call(kind, host, at_s, id=name) for kind in ("hold", "finished")),
            call("save", host, at_s, id=name, count=7),
            call("swap", host, at_s, id=name, expected=number - 1, revision=number),
            call("read", host, at_s + 1, **register),
            call("confirmed read", host, at_s + 1, **register),
            call("watched", host, 40, revision=3, value="n3-0"),
            call("inside", host, at_s, key="long"),
            call("job", host, at_s, id=name, winners=1),
            call("turn", host, at_s, id=name, chunks="012"),
            call("members", host, at_s, alive=list(HOSTS)),
            call("held", host, at_s + 1, hold=name, state="OPEN"),
            call("settle", host, at_s + 2, id=name),
            call("append", host, at_s, id=name, index=1),
            call("books", host, 60, problems=[], balances=dict.fromkeys(HOSTS, FUNDS)),
            call("results", host, 60, complete=True, results=["0 1 n1-0", "1 1 n2-0", "0 2 n3-0"]),
            call("till", host, 60, events=EVENTS),
            call("note", host, at_s + 1, id=name, events=1),
            call("diary", host, 60, events=[name], relayed=[name], notes=[name]),
            call("log", host, 60, problems=[], subjects=["", name]),
            call("successor", host, 61, restored=7),
        ]
    return records


def add(*more: Record) -> Change:
    return lambda records: [*records, *more]


def drop(kind: str, host: str) -> Change:
    return lambda records: [each for each in records if (each.kind, each.host) != (kind, host)]


def alter(kind: str, host: str, **facts) -> Change:
    return lambda records: [
        replace(each, facts={**each.facts, **facts}) if (each.kind, each.host) == (kind, host) else each
        for each in records
    ]


def fail(kind: str, host: str, error: str) -> Change:
    return lambda records: [*drop(kind, host)(records), call(kind, host, 30, error=error, id="lost", text="it failed")]


def both(first: Change, second: Change) -> Change:
    return lambda records: second(first(records))


def overtake(records: Records) -> Records:
    """Add a later event, which the diary has before the earlier event."""
    events = ["n1-1", "n1-0"]
    for host in HOSTS:
        records = alter("till", host, events=[*EVENTS, "n1-1"])(records)
    change = both(alter("diary", "n1", events=events, relayed=events), alter("note", "n1", events=2))
    return [*change(records), *(call(kind, "n1", 45, id="n1-1") for kind in ("publish", "handled"))]


def rules(change: Change) -> set[Promise | Limit]:
    return {finding.rule for finding in check(History(change(correct())))}


PAUSED = alter("episode", "runner", fault="pause-agents")
SEEN = add(call("replacing", "n2", 45, value="extra"))
UNKNOWN = add(call("publish", "n1", 12, error="StorageFailed", id="n1-9"))
BROKEN: list[tuple[Promise, Change]] = [
    (Promise.EVENT_HANDLED, drop("handled", "n1")),
    (Promise.ONE_SWAP_WINS, alter("swap", "n3", expected=1)),
    (Promise.REFUSED_SWAP_INVISIBLE, both(SEEN, add(call("swap", "n1", 44, error="Conflict", id="extra")))),
    (Promise.SWAP_KEPT, add(call("swap", "n1", 44, id="extra", expected=3, revision=4))),
    (Promise.SWAPS_LINEARIZABLE, both(SEEN, add(call("swap", "n1", 1, id="extra", expected=3, revision=4)))),
    (Promise.CONFIRMED_READ, add(call("confirmed read", "n1", 30.101, revision=1, value="n1-0"))),
    (Promise.CONFIRMED_READ, add(call("confirmed read", "n1", 24, revision=1, value="n1-0"))),
    (Promise.CONFIRMED_READ, alter("confirmed read", "n2", value="n1-0")),
    (Promise.CONFIRMED_READ, add(call("confirmed read", "n1", 35.5, revision=4, value="unacknowledged"))),
    (Promise.PLAIN_READ, add(call("read", "n1", 55, revision=1, value="n1-0"))),
    (Promise.WATCH_ORDERED, add(call("watched", "n1", 41, revision=2, value="n2-0"))),
    (Promise.WATCH_CURRENT, alter("watched", "n1", revision=2)),
    (Promise.ONE_LEASE_HOLDER, add(call("lease", "n1", 16, token=1))),
    (Promise.ONE_HANDLER, add(call("inside", "n2", 13, key="long"))),
    (Promise.ONE_HANDLER, both(PAUSED, add(call("inside", "n2", 15, 17, key="a"), call("inside", "n3", 16, key="a")))),
    (Promise.ONE_HANDLER, both(PAUSED, add(call("inside", "n2", 6, key="long")))),
    (Promise.ONE_WINNER, alter("job", "n2", winners=2)),
    (Promise.TURN_REPLY, alter("turn", "n2", chunks="0112")),
    (Promise.TURN_RUNS, add(call("turn", "n1", 12, error="TurnInterrupted", id="n1-9"))),
    (Promise.NO_RESTART, add(call("restart", "n2", 15, why="failed"))),
    (Promise.NO_REHOST, add(call("rehost", "n1", 15, node="n2", agent="desk"))),
    (Promise.MEMBERS_CONVERGE, add(call("members", "n1", 49, alive=["n1"]))),
    (Promise.HELD_CURRENT, add(call("held", "n2", 28, hold="n1-0", state="OPEN"))),
    (Promise.HELD_CURRENT, alter("held", "n1", state="MISSING")),
    (Promise.BOOKS, add(call("pay", "n1", 40, id="lost"))),
    (Promise.BOOKS, alter("books", "n1", problems=["money has appeared"])),
    (Promise.SHARDED_RESULTS, alter("results", "n1", complete=False)),
    (Promise.SHARDED_RESULTS, alter("results", "n1", results=["0 1 n1-0", "1 1 n2-0"])),
    (Promise.SHARDED_RESULTS, alter("results", "n1", results=["0 1 n1-0", "1 1 n2-0", "0 3 n3-0"])),
    (Promise.SHARDED_RESULTS, alter("results", "n1", results=["0 1 n1-0", "1 1 n2-0", "0 2 n3-0", "0 3 n3-0"])),
    (Promise.CHECKPOINT_RESTORED, alter("successor", "n1", restored=6)),
    (Promise.CHECKPOINT_RESTORED, alter("successor", "n1", restored=9)),
    (Promise.COUNTED_ONCE, alter("till", "n1", events=EVENTS[1:])),
    (Promise.COUNTED_ONCE, alter("till", "n1", events=[*EVENTS, "n2-0"])),
    (Promise.COUNTED_ONCE, alter("till", "n1", events=[*EVENTS, "never published"])),
    (Promise.COUNTED_ONCE, both(UNKNOWN, add(call("handled", "n2", 21, id="n1-9")))),
    (Promise.COUNTED_ONCE, both(UNKNOWN, alter("till", "n1", events=[*EVENTS, "n1-9", "n1-9"]))),
    (Promise.ONE_HOLDER_SAVES, add(call("till saved", "n1", 23, token=1, number=4, restored=0))),
    (Promise.ONE_HOLDER_SAVES, add(call("till saved", "n1", 21, 23, token=1, number=5, restored=0))),
    (Promise.WORK_RESUMES, drop("till saved", "n2")),
    (Promise.FINAL_STATE, drop("till", "n3")),
    (Promise.FINAL_STATE, drop("diary", "n2")),
    *((Promise.ENTITY_ONCE, alter("diary", "n1", **{column: []})) for column in ("events", "relayed", "notes")),
    *((Promise.ENTITY_ONCE, alter("diary", "n1", **{column: ["n1-0"] * 2})) for column in ("relayed", "notes")),
    (Promise.ENTITY_ORDER, overtake),
    (Promise.ENTITY_CURRENT, alter("note", "n1", events=0)),
    (Promise.LOG_KEEPS_RECORDS, alter("append", "n1", index=None)),
    (Promise.LOG_KEEPS_RECORDS, alter("log", "n1", subjects=["n1-0", ""])),
    (Promise.LOG_KEEPS_RECORDS, alter("log", "n1", subjects=["", "n1-0", "n1-0"])),
    (Promise.LOG_VERIFIES, alter("log", "n1", problems=["a tile differs"])),
    (Promise.WORK_RESUMES, fail("save", "n1", "Conflict")),
    (Promise.WORK_RESUMES, fail("append", "n3", "LedgerInvalid")),
    (Promise.THREE_REPLICAS, alter("streams", "operator", replicas={"log": 3, "turns": 1})),
    (Promise.FINAL_STATE, fail("log", "n2", "LedgerInvalid")),
    (Promise.FINAL_STATE, drop("streams", "operator")),
]
LIMITS: list[tuple[Limit, Change]] = [
    (Limit.STALE_READ, add(call("read", "n1", 40, revision=1, value="n1-0"))),
    (Limit.PAUSED_HANDLER, both(PAUSED, add(call("inside", "n2", 13, key="long")))),
    (Limit.UNREACHABLE_IS_FAILED, add(call("blame", "n1", 15, node="n2", why="failed"))),
    (Limit.MEMBERS_DISAGREE, add(call("blame", "n3", 21, node="n2", why="failed"))),
]
HARMLESS: dict[str, Change] = {
    "nothing": add(),
    "a confirmed read that overlaps a swap": add(call("confirmed read", "n1", 30.05, 32, revision=1, value="n1-0")),
    "a visible swap whose outcome was unknown": both(SEEN, add(call("swap", "n1", 44, error="Closed", id="extra"))),
    "a lease sample that was interrupted": add(call("lease", "n1", 9, 19, token=1)),
    "handlers for different keys": add(call("inside", "n2", 13, key="short")),
    "the majority moves the work of host 1": add(call("rehost", "n2", 15, node="n1", agent="desk")),
    "a failed event that is never handled": UNKNOWN,
    "a failed event that is counted once": both(UNKNOWN, alter("till", "n1", events=[*EVENTS, "n1-9"])),
    "a save that is acknowledged late": add(call("till saved", "n1", 9, 30, token=1, number=4, restored=0)),
}


@pytest.mark.parametrize("change", HARMLESS.values(), ids=HARMLESS)
def test_checker_accepts_a_correct_history(change: Change) -> None:
    assert rules(change) == set()


@pytest.mark.parametrize(("promise", "change"), BROKEN, ids=[promise.name for promise, _ in BROKEN])
def test_checker_finds_a_broken_promise(promise: Promise, change: Change) -> None:
    assert promise in rules(change)


@pytest.mark.parametrize(("limit", "change"), LIMITS, ids=[limit.name for limit, _ in LIMITS])
def test_checker_lists_a_documented_limit_and_no_broken_promise(limit: Limit, change: Change) -> None:
    assert rules(change) == {limit}


def test_checker_has_an_example_for_every_rule() -> None:
    assert {rule for rule, _ in [*BROKEN, *LIMITS]} == {*Promise, *Limit}


@pytest.mark.parametrize(
    ("calls", "expected_s"),
    [
        ([(1, 9, ""), (11, 12, ""), (30, 30.5, "")], 1),
        ([(11, 16, "StorageFailed"), (17, 23, ""), (24, 25, "")], 12),
        ([(8, 22, "")], 12),
        ([(11, 45, "StorageFailed"), (46, 51, "StorageFailed"), (52, 53, ""), (54, 200, "")], 42),
        ([(11, 12, ""), (13, 30, "StorageFailed")], math.inf),
        ([], math.inf),
    ],
)
def test_pause_runs_from_the_first_attempt_to_the_next_success(calls, expected_s: float) -> None:
    history = History(call("write", "n2", *each) for each in calls)
    assert longest_pause_s(history, Episode("minority", 10, 20, 50), "write", "n2") == expected_s


@pytest.mark.parametrize(
    ("old", "new", "overlap_s", "pause_s"),
    [([9, 11], [23, 29], 0, 12), ([11, 18], [15, 29], 3, 11), ([11, 12], [], 0, 18), ([14, 40], [22, 29], 0, 8)],
)
def test_singleton_overlap_and_pause_are_measured_within_the_episode(old, new, overlap_s, pause_s) -> None:
    ticks = [call("tick", "n1", at_s, at_s, token=1) for at_s in old]
    history = History([*ticks, *(call("booked", "n2", at_s, at_s, token=2) for at_s in new)])
    episode = Episode("minority", 10, 20, 30)
    assert (longest_overlap_s(history, episode), longest_gap_s(work_of(history), episode)) == (overlap_s, pause_s)


def test_faults_last_longer_than_the_limits_of_their_figures() -> None:
    for figure in FIGURES:
        assert all(FAULTS[name].duration_s > figure.limit_s for name in FAULTS if figure.fault in ("", name))


def test_history_leaves_an_unfinished_line_for_the_next_read(tmp_path: Path) -> None:
    Recorder(tmp_path, "n1").note("write", id="first")
    line = json.dumps(asdict(call("write", "n1", math.inf, id="second"))) + "\n"
    history, seen = History(), []
    for part in (line[:20], line[20:]):
        with (tmp_path / "n1.jsonl").open("a") as file:
            file.write(part)
        seen.append([record["id"] for record in history.read(tmp_path).all("write")])
    assert seen == [["first"], ["first", "second"]]


@pytest.mark.parametrize(
    ("change", "options", "status", "text"),
    [
        (add(), ["--check"], 0, "broken promises: none"),
        (LIMITS[0][1], [], 0, f"documented limits: 1\n    {Limit.STALE_READ.value}"),
        (drop("handled", "n1"), [], 1, f"broken promises: 1\n    {Promise.EVENT_HANDLED.value}"),
        (add(call("write", "n2", 11, 27)), [], 0, "the majority stores again: 16.0 s (at most 15 s: MISSED)"),
        (add(call("write", "n2", 11, 27)), ["--check"], 1, "MISSED"),
    ],
)
def test_recheck_reports_a_folder(change, options, status, text, tmp_path: Path, capsys) -> None:
    (tmp_path / "all.jsonl").write_text("".join(json.dumps(asdict(each)) + "\n" for each in change(correct())))
    assert main(["--recheck", str(tmp_path), *options]) == status
    assert text in capsys.readouterr().out


def test_recheck_refuses_a_folder_without_a_history(tmp_path: Path, capsys) -> None:
    assert main(["--recheck", str(tmp_path)]) == 2
    assert "no history" in capsys.readouterr().err


@pytest.mark.parametrize(("user", "text"), [(1000, "as root"), (0, "iproute2 and nftables")])
def test_run_says_what_it_needs(user: int, text: str, monkeypatch: pytest.MonkeyPatch, capsys) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: user)
    monkeypatch.setenv("PATH", "")
    assert main([]) == 2
    assert text in capsys.readouterr().err
