"""The demos are still found, and still run, by the paths that they had as examples."""

from __future__ import annotations

import importlib
import pickle
import subprocess
import sys
from pathlib import Path

import pytest

from tests.examples.programs import ROOT, environment

MODULES = {
    "examples": "secured",
    "examples.shuttle": "crew data desk detector feeder forest options process reference screen verdict watch",
    "examples.shuttle.v1": "shuttle_pb2",
    "examples.selfhealing": (
        "answer crew drawing faults feeder ground lanes ledger mischief observer options outcome parent performance "
        "plan realm recorder relay report rules scorer scoring screen timeline verdict worker"
    ),
}


def test_a_module_is_one_object_under_both_paths() -> None:
    for package, names in MODULES.items():
        for name in names.split():
            former = f"{package}.{name}"
            present = former.replace("examples", "agentbus.demos", 1)
            assert importlib.import_module(former) is importlib.import_module(present), former
            assert importlib.import_module(present).__spec__.name.startswith("agentbus.")


def test_a_pickled_message_keeps_its_type() -> None:
    from agentbus.demos.shuttle.v1.shuttle_pb2 import Alarm

    assert pickle.loads(b"cexamples.shuttle.v1.shuttle_pb2\nAlarm\n.") is Alarm
    assert Alarm.DESCRIPTOR.full_name == "examples.shuttle.v1.Alarm"


def test_a_module_that_never_was_is_not_found() -> None:
    with pytest.raises(ModuleNotFoundError, match=r"examples\.shuttle\.nowhere"):
        importlib.import_module("examples.shuttle.nowhere")


@pytest.mark.slow
@pytest.mark.parametrize(
    "program",
    ["examples.shuttle", "examples.e08_shuttle", "examples.shuttle.process", "examples.selfhealing.worker"],
)
def test_a_program_runs_by_its_former_path(program: str, tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-W", "error", "-m", program, "--help"],
        cwd=ROOT,
        env=environment(tmp_path),
        capture_output=True,
        text=True,
        check=True,
    )
    assert done.stdout.startswith("usage: ")
