"""The Python blocks of docs/ and of the examples' pages run.

A page's blocks run from top to bottom as one program, in a separate process with its own brokers. Pages of docs/ run
against an installed wheel, without the checkout. The tutorial's steps run as separate files, each in a new
interpreter. The blocks of README.md run in tests/test_install.py.

A page of docs/ must print exactly what its blocks of the kind ```text title="Output" show. In those blocks, `...`
stands for text that varies.
"""

from __future__ import annotations

import doctest
import os
import re
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import pytest

from tests.cli import forked
from tests.wheel import unpacked

ROOT = Path(__file__).parents[2]
BLOCK = re.compile(r"^```python\n(.*?)^```$", re.DOTALL | re.MULTILINE)
OUTPUT = re.compile(r'^```text title="Output"\n(.*?)^```$', re.DOTALL | re.MULTILINE)
WRITTEN = (*sorted((ROOT / "docs").rglob("*.md")), *sorted((ROOT / "examples").rglob("*.md")))
TUTORIAL = ROOT / "docs" / "tutorial.md"
PAGES = [path for path in WRITTEN if path != TUTORIAL and BLOCK.search(path.read_text())]
SECTIONS = re.findall(r"^## (\d+)\. (.*?)(?=^## )", TUTORIAL.read_text(), re.DOTALL | re.MULTILINE)
STEPS = [(number, text) for number, text in SECTIONS if BLOCK.search(text)]


def program(page: Path) -> str:
    """The page's blocks as one program, each line where it stands in the page, so that tracebacks point there."""
    text = page.read_text()
    lines = [""] * (text.count("\n") + 1)
    for block in BLOCK.finditer(text):
        first = text[: block.start(1)].count("\n")
        for offset, line in enumerate(block[1].splitlines()):
            lines[first + offset] = line
    return "\n".join(lines)


def save_tutorial_files(folder: Path) -> None:
    """Write the files that the tutorial asks its reader to save under a name."""
    for _, text in STEPS:
        if named := re.search(r"Save this as `(\w+\.py)`", text):
            (folder / named[1]).write_text(BLOCK.findall(text)[0])


@pytest.fixture(scope="session")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Mapping[str, str]:
    return unpacked(tmp_path_factory.mktemp("installed"))


@pytest.mark.slow
@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_the_code_of_the_page_runs(page: Path, tmp_path: Path, installed: Mapping[str, str]) -> None:
    script = tmp_path / "page.py"
    script.write_text(program(page))
    runner = f"import runpy; runpy.run_path({str(script)!r}, run_name='page')"
    path = installed["PYTHONPATH"] + (f"{os.pathsep}{ROOT}" if page.is_relative_to(ROOT / "examples") else "")
    done = forked.run(
        ["python", "-W", "error", "-c", runner],
        cwd=tmp_path,
        env={**installed, "AGENTBUS_HOME": str(tmp_path / "home"), "PYTHONPATH": path},
        only_path=path,
        timeout_s=150,
    )
    assert done.returncode == 0, f"{page.name}:\n{done.stdout}\n{done.stderr}"
    if page.is_relative_to(ROOT / "docs"):
        shown = "".join(OUTPUT.findall(page.read_text()))
        if not doctest.OutputChecker().check_output(shown, done.stdout, doctest.ELLIPSIS):
            assert done.stdout == shown


@pytest.mark.slow
@pytest.mark.parametrize("step", [text for _, text in STEPS], ids=[number for number, _ in STEPS])
def test_a_tutorial_step_runs_as_its_own_file_and_prints_what_the_page_shows(step, tmp_path, installed):
    [code] = BLOCK.findall(step)
    save_tutorial_files(tmp_path)
    (tmp_path / "step.py").write_text(code)
    done = subprocess.run(
        [sys.executable, "-S", "-W", "error", "step.py"],
        cwd=tmp_path,
        env={**installed, "AGENTBUS_HOME": str(tmp_path / "home")},
        capture_output=True,
        text=True,
        timeout=150,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout == "".join(re.findall(r"^```text\n(.*?)^```$", step, re.DOTALL | re.MULTILINE))


@pytest.mark.slow
def test_the_tests_of_the_testing_guide_pass_with_plain_pytest(tmp_path, installed):
    (tmp_path / "test_shop.py").write_text("\n".join(BLOCK.findall((ROOT / "docs/guides/testing.md").read_text())[:2]))
    command = [sys.executable, "-m", "pytest", "-p", "pytest_asyncio.plugin"]
    environment = {**installed, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert "= 2 passed" in done.stdout, done.stdout + done.stderr


def test_pages_were_found() -> None:
    assert len(STEPS) == len(BLOCK.findall(TUTORIAL.read_text())) >= 7
    assert len(PAGES) >= 5
