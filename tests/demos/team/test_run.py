"""The demo as a whole: real runs with its own model server and with another one, and that they leave nothing behind."""

from __future__ import annotations

import asyncio
import json
import signal
from pathlib import Path

import pytest

from agentbus.conversations.models._scripted_server import ScriptedServer
from agentbus.demos.team._cli_options import parse
from agentbus.demos.team._scripted_model_replies import script
from tests.demos.learn.test_run import nothing_is_left
from tests.demos.test_command import WITHOUT, command
from tests.examples.programs import finish, start

DEMO = "agentbus.demos.team"
CODE = "import sys; from agentbus.cli import main; sys.exit(main(sys.argv[1:]))"


@pytest.fixture(autouse=True)
def no_server_of_the_users(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("OPENAI_BASE_URL", raising=False)


@pytest.mark.extended
def test_a_team_does_its_task_though_two_workers_are_killed(tmp_path: Path) -> None:
    done = command(CODE, "demo", "team", "--pace", "100", "--json", home=tmp_path)
    assert done.returncode == 0, done.stderr
    result = json.loads(done.stdout)
    assert result["ok"] is True
    assert "12 euros" in result["answers"]["research"], "a worker has asked the station"
    assert "ordered" in result["answers"]["order"], "a person has approved"
    anna, bert, _ = result["workers"]
    assert [text.partition(":")[0] for text in anna["broken"]] == ["research, halfway"]
    assert [text.partition(":")[0] for text in bert["broken"]] == ["write, before the first word"]
    assert sorted(skill for worker in result["workers"] for skill in worker["answered"]) == [
        "order",
        "research",
        "write",
    ]
    nothing_is_left(tmp_path)


@pytest.mark.extended
async def test_the_server_of_the_environment_is_asked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with ScriptedServer(script, strict=True) as server:
        monkeypatch.setenv("OPENAI_BASE_URL", server.url)
        monkeypatch.setenv("OPENAI_API_KEY", "a key")
        done = await asyncio.to_thread(command, CODE, "demo", "team", "--model", "big", home=tmp_path)
    assert done.returncode == 0, done.stderr
    assert {request["model"] for request in server.requests} == {"big"}
    assert not server.refused
    (wanted,) = (
        request["response_format"]["json_schema"] for request in server.requests if "response_format" in request
    )
    assert list(wanted["schema"]["properties"]) == ["research", "order", "write"]
    lines = done.stdout.splitlines()
    assert lines[:2] == ["3 workers start", "planner: We need a way there, a lunch and an invitation."]
    assert "order: there is no answer, so the demo approves" in lines
    assert lines[-1].startswith("3 of 3 subtasks are done, after ")


@pytest.mark.extended
def test_interrupted_it_ends_all_workers(tmp_path: Path) -> None:
    process = start(DEMO, home=tmp_path)
    assert process.stdout is not None
    while not process.stdout.readline().startswith("planner: "):
        assert process.poll() is None
    process.send_signal(signal.SIGINT)
    done = finish(process)
    assert (done.status, done.err) == (130, "")
    nothing_is_left(tmp_path)


@pytest.mark.parametrize("module", ["openai", "nkeys"])
def test_what_it_lacks_is_told_in_one_line(module: str, tmp_path: Path) -> None:
    done = command(WITHOUT.format(module), "demo", "team", home=tmp_path)
    says = 'error: the team needs models and keys: pip install "agentbus-network[demo,security]"\n'
    assert (done.returncode, done.stdout, done.stderr) == (2, "", says)


@pytest.mark.parametrize(
    ("words", "says"),
    [
        (("--pace", "0"), "--pace 0: use 1 to 1000 words a second"),
        (("--pace", "nan"), "--pace nan: use 1 to 1000 words a second"),
        (("--model", " "), "--model: name a model of the server"),
    ],
)
def test_options_that_make_no_sense(words: tuple[str, ...], says: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        parse(words)
    assert ended.value.code == 2
    assert says in capsys.readouterr().err
