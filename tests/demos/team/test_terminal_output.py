"""What people see of a run, and what the planner says when the person has refused."""

from __future__ import annotations

import io
from typing import Any, cast

import pytest
from rich.console import Console

from agentbus import Context, DeadlineExceeded
from agentbus.bidding._awarded_jobs import Deal, Winner
from agentbus.conversations import Part
from agentbus.demos.team._agents import REPORT, Subtask
from agentbus.demos.team._approval_prompt import TerminalApprover
from agentbus.demos.team._run_history import TeamHistory
from agentbus.demos.team._scripted_model_replies import LUNCH, script
from agentbus.demos.team._terminal_output import TeamLiveView, Transcript, show_result

NAMES = ("anna", "bert", "carla")


def won_by(name: str, **failures: str) -> Deal[Part]:
    winner = Winner(agent=name, by=name, bid=2.0, price=2.0, payment=2.0, result=Part())
    return Deal(job="1", winners=(winner,), bidders=3, failures={each: DeadlineExceeded("") for each in failures})


async def approve(ctx: Context, worker: str) -> str:
    return f"{worker} may"


@pytest.fixture
async def story() -> TeamHistory:
    """Anna breaks off, and carla answers in her place; bert is killed before he has said anything."""
    lines: list[str] = []
    story = TeamHistory(NAMES, lines.append, approve)
    ctx = cast("Context", None)  # only handed on
    way = story.watch(Subtask(skill="research", text="the way"), ctx)
    letter = story.watch(Subtask(skill="write", text="a letter"), ctx)
    for name in ("anna", "bert"):
        story.hear(name, {"word": "ended", "status": -9})
    way.begins(won_by("anna"))
    await way.hears("anna", Part(text="Take the"))
    way.ends(DeadlineExceeded("gone"))
    way.begins(won_by("carla"))
    await way.hears("carla", Part(waits_for="spending"))
    await way.hears("carla", Part(text="By train."))
    await way.hears("carla", Part(tokens=7))
    way.ends(None)
    letter.begins(won_by("carla", bert="gone"))
    return story


def drawn(width: int, *shown: Any) -> str:
    out = io.StringIO()
    Console(file=out, width=width, height=40).print(*shown)
    return out.getvalue()


@pytest.mark.parametrize("width", [60, 100])
async def test_the_answers_are_side_by_side(story: TeamHistory, width: int) -> None:
    picture = drawn(width, TeamLiveView(story, TerminalApprover(print)))
    assert max(map(len, picture.splitlines())) <= width
    (heads,) = (line for line in picture.splitlines() if "RESEARCH" in line)
    assert "WRITE" in heads
    for text in ("anna was killed halfway", "carla may", "By train.", "bert killed"):
        assert text in picture


async def test_the_summary_says_who_took_over(story: TeamHistory) -> None:
    out = io.StringIO()
    show_result(Console(file=out, width=100), story, 12.0)
    assert "research, halfway: carla took over" in out.getvalue()
    assert "write, before the first word: carla took over" in out.getvalue()
    assert "1 of 2 subtasks are done, after 12 s." in out.getvalue()
    assert story.members["carla"].tokens == 7
    assert not story.ok


def test_without_an_approval_there_are_sandwiches() -> None:
    refused = {"role": "tool", "content": "order was not called: no"}
    (answer,) = script([{"role": "user", "content": LUNCH}, refused], [])
    (end,) = script([{"role": "user", "content": f"{REPORT}\norder: {answer}"}], [])
    assert "with sandwiches" in str(end)


def test_the_planners_words_are_shown_as_they_arrive():
    out = io.StringIO()
    transcript = Transcript(out)
    story = TeamHistory(NAMES, transcript.tell, approve, transcript.say)
    story.planner_says(Part(text="We"))
    assert out.getvalue() == "planner: We"
    story.planner_says(Part(text=" need\x1b[2J"))
    picture = drawn(80, TeamLiveView(story, TerminalApprover(print)))
    assert "planner  We need" in picture
    assert "\x1b" not in picture + out.getvalue()
    story.hear("anna", {"word": "ended"})
    story.planner_says(Part(text=" a plan.\n"))
    assert out.getvalue().splitlines()[1:] == ["anna: killed", "planner: a plan."]
    assert "The planner is writing the plan." in drawn(80, TeamLiveView(story, TerminalApprover(print)))
