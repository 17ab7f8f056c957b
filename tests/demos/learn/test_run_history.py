"""What is made of the learners' words: the lines on the screen, and the page."""

from __future__ import annotations

import io
import re
from pathlib import Path
from xml.etree import ElementTree

import pytest
from rich.console import Console
from rich.live import Live

from agentbus.demos.learn._cli_options import LearningPlan
from agentbus.demos.learn._html_report import page
from agentbus.demos.learn._run_history import Absence, LearningHistory
from agentbus.demos.learn._terminal_output import LearningLiveView, sentence, show_result


def tell(story: LearningHistory, name: str, number: int, accuracy: float, now_s: float, **left_out: str) -> None:
    counted = [other for other in story.plan.names if other not in left_out]
    numbers = {"number": number, "loss": 0.5, "accuracy": accuracy}
    assert story.hear(name, {"word": "round", **numbers, "counted": counted, "left_out": left_out}, now_s)


@pytest.fixture
def story() -> LearningHistory:
    """Three learners; the one that leaves is away from 2 s to 6 s after the first round."""
    plan = LearningPlan(agents=3, rounds=10)
    (leaver,) = plan.leavers
    story = LearningHistory(plan, {name: [index, index + 1] for index, name in enumerate(plan.names)})
    assert not story.hear(leaver, {"word": "started", "process": 1}, 90.0)
    for name in plan.names:
        tell(story, name, 1, 0.3, 100.0)
    assert story.hear(leaver, {"word": "ended", "status": -9}, 102.0)
    return story


def finish(story: LearningHistory) -> None:
    for name in story.plan.names:
        story.hear(name, {"word": "finished", "accuracy": 0.9}, 106.0)
    story.alone, story.together = dict.fromkeys(story.plan.names, 0.2), 0.95


def test_a_learner_that_is_killed_is_away_until_it_has_a_model_again(story: LearningHistory) -> None:
    (leaver,) = story.plan.leavers
    assert story.tracks[leaver].away
    assert not story.finished
    finish(story)
    assert story.tracks[leaver].absences == [Absence(2.0, 6.0)]
    assert story.ok
    story.alone[leaver] = 3.0
    assert not story.ok, "they have not learned more than one does alone"


def test_the_line_says_who_is_included_and_who_is_left_out(story: LearningHistory) -> None:
    (leaver,) = story.plan.leavers
    gone = leaver[-1]
    there = " ".join(name[-1] for name in story.plan.names if name != leaver)
    for name in story.plan.names:
        if name != leaver:
            tell(story, name, 2, 0.5, 103.0, **{leaver: "died"})
    assert sentence(story) == (f"round 2 of 10: loss 0.500, accuracy 50%; included: {there}; left out: {gone} (killed)")


def test_the_live_view_has_a_row_for_each_learner(story: LearningHistory) -> None:
    out = io.StringIO()
    with Live(console=Console(file=out, force_terminal=True, width=80), auto_refresh=False) as live:
        LearningLiveView(live).show(story)
        live.refresh()
    assert [name for name in story.plan.names if name in out.getvalue()] == list(story.plan.names)
    assert "killed" in out.getvalue()


def test_the_result_names_the_page_whatever_the_width(story: LearningHistory) -> None:
    finish(story)
    out = io.StringIO()
    path = Path("/" + "long/" * 30 + "report.html")
    show_result(Console(file=out, width=60), story, path)
    assert f"written to {path}\nUse --report FILE" in out.getvalue()
    assert "90.0% of new images" in out.getvalue()


def test_the_page_shows_when_they_left_and_came_back(story: LearningHistory) -> None:
    finish(story)
    html = page(story)
    assert not re.findall(r"(?:src|@import|url)\b", html), "it loads nothing"
    found = re.search(r"<svg.*</svg>", html, re.DOTALL)
    assert found is not None
    picture = ElementTree.fromstring(found[0])
    words = [element.text for element in picture.iter("{http://www.w3.org/2000/svg}text")]
    assert {*story.plan.names, "1 killed", "1 back", "4 s away", "95%", "20%"} <= set(words)
    assert len(list(picture.iter("{http://www.w3.org/2000/svg}polyline"))) == 4, "one each, and one after the return"
