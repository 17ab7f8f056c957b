"""CI and `make release-check` together run every test, and fail if one of their stages fails."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]

pytestmark = pytest.mark.slow


def run_ci(root, *arguments, **variables):
    environment = {"PATH": os.environ["PATH"], **variables}
    command = ["bash", root / ".ci/run", *arguments]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def test_the_release_check_runs_every_file_that_pytest_does_not_find_by_itself():
    commands = run_ci(ROOT, "--release", MAKEFLAGS="--dry-run").stdout
    files = {path.relative_to(ROOT).as_posix() for path in ROOT.glob("tests/*/check_*.py")}
    assert files - set(commands.split()) == {"tests/interop/check_open_webui.py"}, (
        "Add the file's target to .ci/stages."
    )


def test_the_release_check_completes_every_target_that_ci_runs_in_part(tmp_path):
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    (tmp_path / "Makefile").write_text("%:\n\t@true\n")
    summary = run_ci(tmp_path, "--release").stdout.partition("All stages")[2]
    stages = set(re.findall(r"passed: make (?:PYTHON=.*/python )?(\S+) ?(?:ARGS=)?(.*)", summary))
    assert ("test-slow", "SEED=1 ARGS=--folder-times -m extended --ignore tests/explorer") in stages
    assert ("test-slow", "SEED=1 ARGS=-m extended tests/explorer") in stages
    for target, arguments in stages:
        if target not in ("demo", "heal", "test", "test-all", "test-slow") and (target, "") not in stages:
            assert {(target, "-m 'not extended'"), (target, "-m extended")} <= stages, arguments


@pytest.mark.parametrize(
    ("arguments", "broken", "status"),
    [
        ([], "test", 1),
        ([], "oldest", 1),
        ([], "check", 1),  # This stage runs in the background.
        ([], "sites", 1),  # This stage runs in parallel with others.
        ([], "torch", 0),
        (["--release"], "torch", 1),
        (["--release"], "sites", 1),
        (["--release"], "open-webui", 0),
    ],
)
def test_a_run_fails_if_one_of_its_stages_fails(arguments, broken, status, tmp_path):
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    (tmp_path / "Makefile").write_text(f"%:\n\t@test $@ != {broken}\n")
    done = run_ci(tmp_path, *arguments)
    assert done.returncode == status
    summary = done.stdout.partition("All stages")[2]
    assert bool(re.search(rf"FAILED: make .*\b{broken}\b", summary)) == bool(status)


def git(root, *arguments):
    settings = ["-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false"]
    subprocess.run(["git", "-C", root, *settings, *arguments], check=True, capture_output=True)


@pytest.fixture
def checkout(tmp_path):
    """A repository in which the target named by BROKEN fails, and the target named by EDITING changes a file."""
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    (tmp_path / "Makefile").write_text('%:\n\t@test $@ != "$(BROKEN)"\n\t@test $@ != "$(EDITING)" || touch new.py\n')
    (tmp_path / ".gitignore").write_text("build/\n")
    git(tmp_path, "init")
    git(tmp_path, "add", ".")
    git(tmp_path, "commit", "-m", "Start")
    return tmp_path


def listed(root, *groups):
    rows = [line.split() for line in run_ci(root, "--list").stdout.splitlines()]
    return sorted(name for name, group, *_ in rows if group in groups)


def executed(root, *arguments, **variables):
    """Return the stages for which a run has called make, apart from installations."""
    summary = run_ci(root, *arguments, **variables).stdout.partition("All stages")[2]
    setup = listed(root, "setup")
    return sorted(name for name in re.findall(r"== (\S+) .*: make ", summary) if name not in setup)


def test_the_release_check_resumes_but_ci_does_not(checkout):
    assert executed(checkout, "--release", BROKEN="torch") == listed(checkout, "CI", "release")
    assert run_ci(checkout, "--release", BROKEN="torch").returncode == 1
    assert executed(checkout, "--release") == ["torch"]
    assert executed(checkout, "--release") == []
    assert executed(checkout) == listed(checkout, "CI")


def test_chosen_stages_always_run_and_their_last_result_counts(checkout):
    assert executed(checkout, "hub", "check") == ["check", "hub"]
    failed = run_ci(checkout, "hub", BROKEN="hub")
    assert failed.returncode == 1
    assert failed.stdout.endswith("run: bash .ci/run hub\n")
    assert set(listed(checkout, "CI", "release")) - set(executed(checkout, "--release")) == {"check"}


@pytest.mark.parametrize("committed", [False, True])
def test_the_release_check_starts_again_after_a_change(checkout, committed):
    run_ci(checkout, "hub")
    (checkout / ".gitignore").write_text("build/\ndist/\n")
    if committed:
        git(checkout, "commit", "-am", "Change")
    assert "hub" in executed(checkout, "--release")


@pytest.mark.parametrize("variables", [{"EDITING": "hub"}, {"MAKEFLAGS": "--dry-run"}, {"PYTEST_ADDOPTS": "-k one"}])
def test_a_stage_that_did_not_test_the_commit_is_not_recorded(checkout, variables):
    run_ci(checkout, "check")
    assert run_ci(checkout, "hub", **variables).returncode == 0
    (checkout / "new.py").unlink(missing_ok=True)
    assert re.findall(r"(\S+) +\S+ +passed", run_ci(checkout, "--list").stdout) == ["check"]


@pytest.mark.parametrize("arguments", [["check", "troch"], ["--release", "torch"], ["check", ""]])
def test_an_unknown_stage_is_refused_before_anything_runs(checkout, arguments):
    done = run_ci(checkout, *arguments)
    assert (done.returncode, done.stdout) == (2, "")
    assert "There is no stage" in done.stderr
