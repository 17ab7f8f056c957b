"""The tracks as an SVG picture, and as a moving picture in the terminal."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence

from rich.live import Live
from rich.text import Text

from examples.paper import BLUE, FAINT, ORANGE, RED, Paper

from .area import CELLS, SIDE, chance_found, remaining

SHADES = " .:+#"


def draw(prior: Sequence[float], searches: Mapping[str, list[list[int]]], steps: int) -> str:
    """Draw one map for each search."""
    size, top, highest = 8, 56, max(prior)
    panel = SIDE * size + 16
    paper = Paper(16 + panel * len(searches), top + panel + 16, label="The tracks of the drones in each search")
    paper.text(16, 24, f"Chance of having found the person after {steps} steps", size=15, bold=True)
    for number, (title, tracks) in enumerate(searches.items()):
        left = 16 + number * panel
        paper.text(left, top - 8, f"{title}: {chance_found(prior, tracks):.0%}")
        centres = [(left + (cell % SIDE + 0.5) * size, top + (cell // SIDE + 0.5) * size) for cell in CELLS]
        paper.box(left, top, SIDE * size, SIDE * size, ORANGE, opacity=0.05)
        for (x, y), probability in zip(centres, prior, strict=True):
            if probability > highest / 10:
                paper.box(x - size / 2, y - size / 2, size, size, ORANGE, opacity=round(probability / highest, 1))
        for track in tracks:
            paper.curve([centres[cell] for cell in track], BLUE, width=1.2)
        for track in tracks:
            paper.dot(*centres[track[-1]], BLUE if len(track) > steps else RED)
    paper.text(16, top + panel + 4, "The person is more likely in darker cells. Red drones were lost.", fill=FAINT)
    return paper.svg()


def frame(prior: Sequence[float], tracks: list[list[int]], step: int) -> Text:
    """Show the drones at one step, and the probability that is left in each cell."""
    so_far, highest = [track[: step + 1] for track in tracks], max(prior)
    cells = [SHADES[round(left / highest * (len(SHADES) - 1))] * 2 for left in remaining(prior, so_far)]
    for number, track in enumerate(so_far):
        cells[track[-1]] = f"[bold blue]D{number}[/]" if len(track) > step else "[bold red]><[/]"
    rows = ["".join(cells[start : start + SIDE]) for start in CELLS[::SIDE]]
    return Text.from_markup("\n".join([f"step {step}, chance {chance_found(prior, so_far):.0%}", *rows]))


def watch(prior: Sequence[float], tracks: list[list[int]]) -> None:
    """Replay a search at ten steps per second. Output to a file or a pipe gets only the last frame."""
    with Live(auto_refresh=False) as live:
        for step in range(max(map(len, tracks))):
            live.update(frame(prior, tracks, step), refresh=True)
            if live.console.is_terminal:
                time.sleep(0.1)
