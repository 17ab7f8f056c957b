"""The output of the learning demo: a live table on a terminal, plain lines elsewhere, and a summary at the end."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from pathlib import Path

from rich.console import Console, Group
from rich.live import Live
from rich.table import Table
from rich.text import Text

from ._run_history import LearnerHistory, LearningHistory

LINE_S = 1.0
"""Seconds between two plain lines."""
BAR = 12
INTRODUCTION = (
    "This demo shows federated learning without a coordinator. Each learner has images of only a few handwritten "
    "digits. In every round it trains on its own images, and averages its model with the models of other learners. "
    "A third of the learners are killed during the run, and come back.\n"
)


class LearningLog:
    """Prints one line per second, for logs and pipes."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._shown_s = -LINE_S

    def show(self, story: LearningHistory) -> None:
        """Print a line if one is due. The final line is always printed."""
        if time.monotonic() - self._shown_s >= LINE_S or story.finished:
            self._shown_s = time.monotonic()
            self._console.print(sentence(story), highlight=False, soft_wrap=True)


class LearningLiveView:
    """Shows a table of the learners that updates in place."""

    def __init__(self, live: Live) -> None:
        self._live = live

    def show(self, story: LearningHistory) -> None:
        """Redraw the table."""
        table = Table(box=None, padding=(0, 2, 0, 0))
        for column in ("", "digits", "round", "loss", "accuracy", "", "included"):
            table.add_column(column, justify="right" if column in ("round", "loss", "accuracy") else "left")
        for name, track in story.tracks.items():
            table.add_row(name, " ".join(map(str, track.digits)), *_cells(track))
        self._live.update(Group(table, Text(), Text(sentence(story))))


def _cells(track: LearnerHistory) -> Iterable[str | Text]:
    if track.away:
        return "", "", "", Text("killed", style="bold red")
    if not track.rounds:
        return "", "", "", Text("starts", style="dim")
    last = track.rounds[-1]
    loss = "" if last.loss is None else f"{last.loss:.3f}"
    bar = Text("━" * round(BAR * last.accuracy), style="green")
    return str(last.number), loss, f"{last.accuracy:.0%}", bar, _numbers(last.counted)


def sentence(story: LearningHistory) -> str:
    """Describe the progress in one line."""
    if not story.number:
        return f"{story.plan.agents} learners start"
    there = [track.rounds[-1] for track in story.tracks.values() if track.rounds and not track.away]
    losses = [each.loss for each in there if each.loss is not None]
    loss = f"loss {sum(losses) / len(losses):.3f}, " if losses else ""
    included = {name for each in there for name in each.counted}
    left_out = {name: "killed" for name, track in story.tracks.items() if track.away}
    for each in there:
        left_out = {name: why for name, why in each.left_out.items() if name not in included} | left_out
    without = f"; left out: {_reasons(left_out)}" if left_out else ""
    return (
        f"round {story.number} of {story.plan.rounds}: {loss}accuracy {story.accuracy:.0%}; "
        f"included: {_numbers(included)}{without}"
    )


def _numbers(names: Iterable[str]) -> str:
    return " ".join(str(number) for number in sorted(map(_number, names)))


def _reasons(left_out: Mapping[str, str]) -> str:
    return ", ".join(f"{_number(name)} ({left_out[name]})" for name in sorted(left_out, key=_number))


def _number(name: str) -> int:
    return int(name.rpartition("-")[2])


def show_result(console: Console, story: LearningHistory, report: Path) -> None:
    """Print the accuracies, the path of the report, and the option that changes that path."""
    plan, worst = story.plan, min(track.accuracy for track in story.tracks.values())
    alone, together = f"{story.one_alone:.1%}", f"{story.together:.1%}"
    lines = (
        f"{plan.agents} learners, each with a few of the ten digits, after {story.end_s:.0f} s:",
        f"  learning together  {story.accuracy:.1%} of new images are read correctly; {worst:.1%} by the worst learner",
        f"  learning alone     {alone:>5}, on average",
        f"  central training   {together:>5}, with all images in one place",
        f"The report with the plot was written to {report}",
        "Use --report FILE to write it somewhere else.",
    )
    for line in lines:
        console.print(line, markup=False, highlight=False, soft_wrap=True)
    if not story.ok:
        console.print("FAILED: some learners did not improve, or did not come back", style="bold red", highlight=False)
