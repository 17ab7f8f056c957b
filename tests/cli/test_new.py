"""``agentbus new``: the project that it writes runs, answers and passes its tests."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from agentbus.cli._main import main
from tests.cli.commands import agentbus, environment, finish, line_with, running, start

FILES = {"README.md", "agent.py", "test_agent.py"}


@pytest.mark.extended
async def test_the_project_runs_answers_and_passes_its_tests(tmp_path: Path) -> None:
    env = environment(AGENTBUS_HOME=str(tmp_path / "home"))
    written = await agentbus("new", "Wärme 2-Haus", cwd=tmp_path, env=env)
    assert written.status == 0, written.err
    folder = tmp_path / "Wärme 2-Haus"
    tests = await finish(await start("-m", "pytest", "-p", "no:cacheprovider", cwd=folder, env=env))
    assert "1 passed" in tests.out, tests.out

    async with running("run", "agent:Thermostat", cwd=folder, env=env) as agent:
        await line_with(agent.stderr, "node started")
        asked = ("call", "thermostat", "Reading", '{"room": "hall", "celsius": 18}')
        assert " ".join(asked[:3]) in written.out
        assert asked[3] in written.out
        assert (await agentbus(*asked, cwd=tmp_path, env=env)).objects == [{"text": "heat"}]


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The working folder, an empty one."""
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.mark.parametrize("name", ["Wärme Haus", "2-haus", "it's", "a/b", "-x", "class"])
def test_the_first_command_enters_the_folder(name: str, here: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["new", "--", name]) == 0
    enter = capsys.readouterr().out.splitlines()[0]
    shown = subprocess.run(["sh", "-c", f"{enter} && ls"], capture_output=True, text=True, check=True)
    assert set(shown.stdout.split()) == FILES


def test_an_empty_folder_will_do_and_json_is_spoken(here: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["new", ".", "--json"]) == 0
    told = json.loads(capsys.readouterr().out)
    assert (told["folder"], set(told["files"])) == (str(here), FILES)


@pytest.mark.parametrize(
    ("name", "says"),
    [
        ("full", "full is not empty: name a new folder"),
        ("full/mine", "full/mine is a file: name a new folder"),
        ("full/mine/deeper", "can't write full/mine/deeper: "),
        ("x" * 300, "File name too long"),
        ("a\0b", "embedded null character"),
    ],
)
def test_what_is_there_stays_as_it_is(name: str, says: str, here: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (here / "full").mkdir()
    (here / "full" / "mine").write_text("mine")
    assert main(["new", name]) == 2
    assert says in capsys.readouterr().err
    assert [path.name for path in here.rglob("*")] == ["full", "mine"]
