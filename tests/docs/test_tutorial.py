"""The last steps of the tutorial work with real processes, and with the commands that the page shows."""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.docs.test_code_blocks import ROOT, TUTORIAL, save_tutorial_files

PAGE = TUTORIAL.read_text()
STORED_COUNT = "ctx.state.cups += 1"
LOCAL_COUNT = 'ctx.state.cups = self.cups = getattr(self, "cups", 0) + 1'


def commands(start: str) -> list[list[str]]:
    lines = re.findall(rf"^\$ agentbus ({re.escape(start)}.*)$", PAGE, re.MULTILINE)
    assert lines
    return [[sys.executable, "-m", "agentbus", *shlex.split(line, comments=True)] for line in lines]


def wait_for(condition: Callable[[], object], timeout_s: float = 60.0) -> None:
    deadline = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.2)


@pytest.mark.slow
def test_the_cafe_keeps_its_count_through_a_crash_and_restarts_a_jammed_barista(tmp_path: Path) -> None:
    save_tutorial_files(tmp_path)
    environment = {
        **os.environ,
        "AGENTBUS_HOME": str(tmp_path / "home"),
        "AGENTBUS_URL": "embedded://",
        "PYTHONPATH": str(ROOT),
    }

    def run(start: str) -> str:
        [command] = commands(start)
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=True).stdout

    def workers(node: str) -> list[int]:
        lines = (tmp_path / f"{node}.log").read_text().splitlines(keepends=True)
        return [json.loads(line)["pid"] for line in lines if "worker started" in line and line.endswith("\n")]

    served = tmp_path / "served"

    def counts() -> list[int]:
        return [int(number) for number in re.findall(r"^(\d+) tea from", served.read_text(), re.MULTILINE)]

    with ExitStack() as stack:
        output = stack.enter_context(served.open("a"))
        for node, command in zip("abc", commands("run --heal"), strict=True):
            log = stack.enter_context((tmp_path / f"{node}.log").open("w"))
            process = subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=output, stderr=log)
            stack.enter_context(process)
            stack.callback(process.terminate)
            wait_for(lambda node=node: workers(node))
        assert run("call anna brew") in PAGE

        os.kill(workers("a")[0], signal.SIGKILL)
        wait_for(lambda: len(workers("a")) == 2)
        before = len(counts())
        wait_for(lambda: len(counts()) > before + 10)

        counted = max(counts())
        shown = run("entity show")
        assert int(json.loads(shown)["state"]["cups"]) >= counted
        assert re.sub(r"\d+", "N", shown) in re.sub(r"\d+", "N", PAGE)

        run("call bert jam")
        wait_for(lambda: "healing restarts an agent" in (tmp_path / "b.log").read_text(), timeout_s=120.0)
        wait_for(lambda: re.search(r"bert +b +erring +restart-agent +restarting", run("heal log")))
        assert len(workers("b")) == 1
        assert "no tea: RuntimeError: the grinder is jammed" in served.read_text()
        before = served.read_text().count("tea from bert")
        wait_for(lambda: served.read_text().count("tea from bert") > before)
    assert counts() == sorted(set(counts()))


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("count", "expected"),
    [(STORED_COUNT, ["1 passed"]), (LOCAL_COUNT, ["== 20", "fails after", "To replay it:", "1 failed"])],
    ids=["stored", "local"],
)
def test_the_last_step_passes_only_with_a_stored_count(tmp_path: Path, count: str, expected: list[str]) -> None:
    save_tutorial_files(tmp_path)
    tabs = tmp_path / "tabs.py"
    tabs.write_text(tabs.read_text().replace(STORED_COUNT, count))
    assert f"`{count}`" in PAGE
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-q", "test_tabs.py"]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    for text in expected:
        assert text in done.stdout, done.stdout + done.stderr
        assert text in PAGE
