"""The checks of `bench.failover` fail when they should, and its smallest measurements run in real processes."""

from __future__ import annotations

import json
import math
import tempfile
from pathlib import Path
from types import SimpleNamespace

import pytest

from agentbus import Node
from agentbus.errors import StorageFailed
from agentbus.testing import Simulation
from bench.failover import __main__ as command
from bench.failover.agents import Books, Till
from bench.failover.exact import audit
from bench.failover.figure import Figure
from bench.failover.fleet import RunFailed
from bench.failover.healing import proven_lie
from bench.failover.takeover import FAULTS, Calls, measure
from bench.failover.tills import Publisher, books_when, stored_fares

TOTAL, LOST = "events that the till counted", "acknowledged events that were lost"
TWICE, INVENTED = "events that were counted more than once", "counted events that were never published"


def missed(figures: list[Figure]) -> set[str]:
    return {figure.title for figure in figures if not figure.met}


@pytest.mark.parametrize(
    ("counts", "stored", "expected"),
    [
        ([1, 0, 1], 2, set()),
        ([1, 1, 1], 3, set()),
        ([1], 2, {TOTAL, LOST}),
        ([2, 0, 1], 2, {TOTAL, TWICE}),
        ([2, 0, 0], 2, {LOST, TWICE}),
        ([1, 0, 1], 3, {TOTAL}),
        ([1, 2, 1], 4, {TWICE}),
        ([1, 0, 1, 1], 3, {INVENTED}),
    ],
)
def test_audit_finds_lost_and_repeated_events(counts: list[int], stored: int, expected: set[str]) -> None:
    assert missed(audit(bytes(counts), acknowledged={0, 2}, unknown={1}, stored=stored)) == expected


@pytest.mark.parametrize("is_stored", [True, False])
def test_publisher_accounts_for_an_attempt_with_an_unknown_outcome(is_stored: bool) -> None:
    async def scenario(sim: Simulation) -> None:
        node: Node = await sim.node("a", agents=[Till()])

        async def publish(fare, **options):
            stored = await node.publish(fare, **options) if is_stored or fare.number != 1 else None
            if fare.number == 1:
                raise StorageFailed("the acknowledgement did not arrive")
            return stored

        publisher = Publisher(SimpleNamespace(publish=publish))
        await publisher.publish(3)
        await sim.sleep(1)
        counts = (await books_when(node)).counts
        assert (list(counts), publisher.unknown) == ([1, is_stored, 1, 1], {1})
        assert not missed(audit(counts, publisher.acknowledged, publisher.unknown, await stored_fares(node)))

    Simulation().run(scenario)


def test_takeover_ends_with_the_complete_state_and_later_replies_of_the_former_holder_are_stale() -> None:
    calls = Calls(token=5, counts=b"\1\1")
    replies = [(5, b"\1\1"), (9, b"\1"), (5, b"\1\1"), (9, b"\1\2"), (9, b"\1\1"), (9, b"\1\1")]
    for now_s, (token, counts) in enumerate(replies):
        calls.answered(Books(token=token, counts=counts), now_s)
    assert (calls.recovered_s, calls.stale) == (4, 1)


@pytest.mark.parametrize(
    ("value", "options", "status", "text"),
    [
        (1.0, ["--check"], 0, "time: 1 s (at most 1 s: met)"),
        (1.2, [], 0, "time: 1.2 s (at most 1 s: MISSED)"),
        (math.inf, ["--check"], 1, "time: never (at most 1 s: MISSED)"),
        (math.inf, ["--json"], 0, '"value": null'),
        (None, [], 2, "healing could not be completed: no quorum"),
    ],
)
def test_command_reports_each_figure_beside_its_limit(value, options, status, text, monkeypatch, tmp_path, capsys):
    async def part(folder: Path, *, identities: bool) -> list[Figure]:
        if value is None:
            raise RunFailed("no quorum")
        return [Figure("time", value, "s", at_most=1)]

    monkeypatch.setattr(command, "healing", part)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    assert command.main(["healing", *options]) == status
    out, err = capsys.readouterr()
    assert text in out + err
    assert any(tmp_path.iterdir()) == (value != 1.0)
    assert "--json" not in options or json.loads(out)["parts"]["healing"][0]["met"] is False


@pytest.mark.extended
async def test_takeover_after_sigterm_is_measured_in_real_processes(tmp_path: Path) -> None:
    """The machine may be busy, so this does not check the limits."""
    median, *_, stale = await measure(tmp_path, FAULTS[0], identities=True, rounds=1)
    assert 0 < median.value < math.inf
    assert stale.value == 0


@pytest.mark.extended
async def test_quarantine_of_a_liar_is_measured_in_real_processes(tmp_path: Path) -> None:
    (figure,) = await proven_lie(tmp_path, identities=False)
    assert 0 < figure.value < math.inf
