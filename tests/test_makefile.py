"""The Makefile selects the right tests, and installs only the environment that they need."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from tests.groups import TESTS
from tests.make_arguments import classify

ROOT = Path(__file__).parents[1]
WORKERS = ["--numprocesses", "auto", "--dist", "worksteal"]
QUICK = ["-m", "not slow"]
BASIC = [".venv-test/bin/python", "-m", "pytest", "--suite=basic"]
FULL = [".venv/bin/python", "-m", "pytest"]


def commands_of(*arguments):
    """Return the commands that make would run in a fresh checkout."""
    command = [
        "make",
        "--dry-run",
        "--always-make",
        "--no-print-directory",
        f"PYTHON={shlex.quote(sys.executable)}",
        *arguments,
    ]
    # The make that runs this test passes its own variables on through the environment.
    return subprocess.check_output(command, cwd=ROOT, env={"PATH": os.environ["PATH"]}, text=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("target", "arguments", "command"),
    [
        ("test", "", [*BASIC, *WORKERS, *QUICK]),
        ("test", "-x", [*BASIC, *WORKERS, *QUICK]),
        ("test", "--pdb", [*BASIC, *QUICK]),
        ("test", "tests/agents", BASIC),
        ("test", "./tests/agents/ -k restart", BASIC),
        ("test", "tests/mistyped", BASIC),
        ("test", "-x 'tests/market/test_model.py::test_prices[a b]'", BASIC),
        ("test", "tests/market", FULL),
        ("test", "tests/detection", FULL),
        ("test", "tests/agents tests/market", FULL),
        ("test", "-k escrow", FULL),
        ("test", "-xk escrow", FULL),
        ("test", "tests/chain/*.py", FULL),
        ("test", "tests/gate*", FULL),
        ("test", "--capture=no", [*BASIC, *QUICK]),
        ("test", "-xvs", [*BASIC, *QUICK]),
        ("test", "--ignore tests/market", [*BASIC, *WORKERS, *QUICK]),
        ("test", "--deselect tests/market --durations 5", [*BASIC, *WORKERS, *QUICK]),
        ("test-all", "", [*FULL, *WORKERS, *QUICK]),
        ("test-slow", "", [*FULL, *WORKERS, "-m", "slow"]),
        ("test-slow", "tests/market", [*FULL, "-m", "slow"]),
    ],
)
def test_make_runs_the_selected_tests_in_the_environment_that_they_need(target, arguments, command):
    commands = commands_of(target, f"ARGS={arguments}")
    assert shlex.split(commands.splitlines()[-1]) == [*command, *shlex.split(arguments)]
    assert re.findall(r"-m venv (\S+)", commands) == [Path(command[0]).parts[0]]


@pytest.mark.parametrize(
    ("failed", "mode"),
    [
        (["test_errors.py", "cli/test_times.py"], {"selection", "serial"}),
        (["test_errors.py", "chain/test_client.py"], {"selection", "serial", "full"}),
        (["test_groups.py::test_the_declared_files_exist"], {"selection", "serial"}),
        (["chain/test_client.py::test_renamed[1]", "chain/test_deleted.py::test_it"], set()),
        ([], set()),
    ],
)
def test_the_last_failures_decide_the_environment_of_their_rerun(failed, mode, tmp_path, monkeypatch):
    cache = tmp_path / ".pytest_cache/v/cache"
    cache.mkdir(parents=True)
    (cache / "lastfailed").write_text(json.dumps({str(TESTS / name): True for name in failed}))
    monkeypatch.chdir(tmp_path)
    assert classify("--lf") == mode


@pytest.mark.parametrize("target", ["demo", "test", "check", "python315"])
def test_pinned_environments_download_only_packages_with_known_hashes(target):
    installations = [line for line in commands_of(target).splitlines() if "pip install" in line]
    [unchecked] = [line for line in installations if "--require-hashes" not in line]
    assert unchecked.endswith("--no-deps --no-build-isolation --editable .")


@pytest.mark.parametrize("change", ["nothing", "moved", "interpreter removed", "other interpreter", "same interpreter"])
def test_an_environment_is_created_again_only_if_it_is_stale(change, tmp_path):
    checkout = tmp_path.resolve() / "my checkout"
    (checkout / ".venv-demo/bin").mkdir(parents=True)
    shutil.copy(TESTS / "environments.mk", checkout / "Makefile")
    (checkout / "pyproject.toml").touch()
    (checkout / "constraints.txt").touch()
    (checkout / ".venv-demo/.ready").write_text(f"{checkout}\n")
    interpreters = {"interpreter removed": tmp_path / "absent", "other interpreter": shutil.which("sh")}
    (checkout / ".venv-demo/bin/python").symlink_to(interpreters.get(change, sys.executable))
    if change == "moved":
        checkout = checkout.rename(tmp_path / "elsewhere")
    selected = [f"PYTHON={shlex.quote(sys.executable)}"] if change.endswith(" interpreter") else []
    command = ["make", "--dry-run", ".venv-demo/.ready", *selected]
    commands = subprocess.check_output(command, cwd=checkout, env={"PATH": os.environ["PATH"]}, text=True)
    assert ("rm -rf .venv-demo/.ready" in commands) == (change not in ("nothing", "same interpreter"))


def test_the_targets_install_exactly_the_declared_dependency_groups():
    declared = tomllib.loads((ROOT / "pyproject.toml").read_text())["dependency-groups"]
    targets = ["demo", "test", "oldest", "interop", "open-webui", "pins", "bench-task-queues"]
    commands = commands_of(*targets, ".venv-peers/.ready", ".venv-clients/.ready")
    commands += (ROOT / "tests/interop/windows/install").read_text()
    assert set(re.findall(r"--group (?:\S+:)?([\w-]+)", commands)) == set(declared)


@pytest.mark.parametrize(
    ("arguments", "command"),
    [(["demo"], "demo heal --short"), (["demo", "ARGS=--kill"], "demo --kill"), (["heal"], "demo heal")],
)
def test_only_make_demo_without_arguments_runs_the_short_demo(arguments, command):
    assert commands_of(*arguments).strip().endswith(f"/agentbus {command}")
