"""Work that 0.4.0 has begun keeps its ids and keys through the upgrade: ``make released``.

Version 0.4.0 leaves journals, receipts, dead letters, and waiting and half-handled events on a real server. That
version and this version then each finish the work on their own copy of the server's files, and must see the same ids
and keys. With ``short_window``, the broker has forgotten the events' ids, so only the receipts prevent a second effect.
"""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from bench._harness.nats_server import NatsServer
from tests.runtime.repetitions.programs import PAYMENTS

ROOT = Path(__file__).parents[2]
RELEASE = Path(os.environ["AGENTBUS_RELEASED"], "9c994d1a")
OPTIONS = [
    "short_window",
    "signed short_window stable_request_ids",
    pytest.param("signed", marks=pytest.mark.extended),
    pytest.param("signed short_window", marks=pytest.mark.extended),
    pytest.param("stable_request_ids", marks=pytest.mark.extended),
]
FIRST_PUBLISHED = {
    "event-event-waiting",
    "entity_event-event-waiting",
    "event_to_entity_event-event-waiting",
    "event_to_entity_event-event-unreceived",
    "event_to_entity_event-singleton_event-waiting",
    "event_to_entity_event-step-unreceived",
}
"""The orders for which an ordinary agent publishes its first events after the upgrade, as ``ROUTE-SENDER-STATE``."""
LATE_REPETITIONS = {
    "event-event-interrupted",
    "event-event-unreceived",
    "event_to_entity_event-event-interrupted",
    "event_to_entity_event-event-unreceived",
}

pytestmark = pytest.mark.timeout(600)


def run(source, phase, folder, options):
    server = NatsServer(folder).start()
    try:
        command = [sys.executable, "-m", "tests.released.begun_work", phase, server.url, *options]
        environment = {**os.environ, "PYTHONPATH": f"{source}{os.pathsep}{ROOT}"}
        subprocess.run(command, cwd=folder, env=environment, check=True, timeout=300)
    finally:
        server.stop()
    facts = SimpleNamespace(**json.loads((folder / "stored.json").read_text()))
    assert facts.source == str(source)
    return facts


@pytest.fixture(scope="module", params=OPTIONS)
def begun(request, tmp_path_factory):
    """Let 0.4.0 begin the work, and finish a copy of it as the reference."""
    folder = tmp_path_factory.mktemp("begun")
    options = request.param.split()
    before = run(RELEASE, "begin", folder, options)

    def finish(source, *added_options):
        copy = shutil.copytree(folder, tmp_path_factory.mktemp("finished") / "copy")
        after = run(source, "finish", copy, [*options, *added_options])
        after.seen = {order: {*keys, *before.seen[order]} for order, keys in after.seen.items()}
        return after

    return SimpleNamespace(options=options, finish=finish, reference=finish(RELEASE))


def wrong_balances(balances):
    """Version 0.4.0 has given a second call its own key, so that call has paid again before the upgrade."""
    return {order for order, paid in balances.items() if paid != PAYMENTS * (2 if "second_call" in order else 1)}


def test_begun_work_keeps_its_ids_and_keys(begun):
    upgraded = begun.finish(ROOT)
    reference = begun.reference
    assert all(reference.seen.values())
    assert [order for order, keys in upgraded.seen.items() if keys != reference.seen[order]] == []
    assert upgraded.runs == reference.runs
    assert not wrong_balances(upgraded.balances)


def test_begun_work_keeps_its_ids_and_keys_if_the_upgrade_sets_the_switch(begun):
    """The switch removes an ordinary publisher's name from its receivers' keys.

    That is harmless for an event that is published for the first time. It repeats an effect only for the late
    repetition that docs/idempotency-rules.md describes under "Set the switch in a running system".
    """
    upgraded = begun.finish(ROOT, "strict_idempotency")
    reference = begun.reference
    repeated = LATE_REPETITIONS if "short_window" in begun.options else set()
    assert {order for order, keys in upgraded.seen.items() if len(keys) != len(reference.seen[order])} == repeated
    for order, keys in upgraded.seen.items():
        changed = {key.split()[0] for key in keys ^ reference.seen[order]}
        assert not changed or (changed == {"receiver"} and order in FIRST_PUBLISHED | repeated), order
    assert upgraded.runs == reference.runs
    assert wrong_balances(upgraded.balances) == repeated & upgraded.balances.keys()
