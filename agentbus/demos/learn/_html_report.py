"""The HTML report of the learning demo, which plots each learner's accuracy and the times when it was online."""

from __future__ import annotations

from collections.abc import Sequence

from agentbus.observability._charts import FAINT, GRID, INK, Canvas, html_page

from ._run_history import LearnerHistory, LearningHistory

WIDTH, LEFT, RIGHT, TOP = 1100.0, 190.0, 170.0, 44.0
HEIGHT, LANE = 360.0, 22.0
STAYS = "#9db4cc"
LEAVES = ("#d55e00", "#0072b2", "#009e73", "#cc79a7", "#e69f00", "#56b4e9")
"""Colours that people with any kind of colour vision can tell apart (M. Okabe and K. Ito 2008)."""
TOGETHER = 0.09
"""Learners that leave or return within this fraction of the run's duration share one label."""


class AccuracyPlot:
    """Plots each learner's accuracy over time, above a lane that shows when the learner was online."""

    def __init__(self, story: LearningHistory) -> None:
        self._story = story
        self._end_s = max(story.end_s, 1.0)
        self._bottom = TOP + HEIGHT
        self._lanes = self._bottom + 62
        leavers = [name for name, track in story.tracks.items() if track.absences]
        self._colours = {name: LEAVES[index % len(LEAVES)] for index, name in enumerate(leavers)}
        height = self._lanes + LANE * len(story.tracks) + 8
        self._canvas = Canvas(WIDTH, height, "accuracy of each learner over time", font_size=13)
        self._away()
        self._axes()
        self._without()
        for name in sorted(story.tracks, key=self._colours.__contains__):  # Learners that leave are drawn on top.
            self._curve(name, story.tracks[name])
        for index, (name, track) in enumerate(story.tracks.items()):
            self._lane(name, track, self._lanes + LANE * index)
        self._heads()

    def svg(self) -> str:
        """Return the plot as an SVG document."""
        return self._canvas.svg()

    def _x(self, at_s: float) -> float:
        return LEFT + (WIDTH - LEFT - RIGHT) * at_s / self._end_s

    def _y(self, accuracy: float) -> float:
        return self._bottom - HEIGHT * accuracy

    def _axes(self) -> None:
        self._canvas.text(LEFT, TOP - 24, "Accuracy of each learner on new images", bold=True)
        for percent in range(0, 101, 20):
            y = self._y(percent / 100)
            self._canvas.line((LEFT, y), (WIDTH - RIGHT, y), GRID)
            self._canvas.text(LEFT - 8, y + 4, f"{percent}%", anchor="end", fill=FAINT)
        step = next(step for step in (1, 2, 5, 10, 30, 60, 300, 1800, 7200) if self._end_s / step <= 12 or step == 7200)
        for at_s in range(0, int(self._end_s) + 1, step):
            self._canvas.text(self._x(at_s), self._bottom + 18, f"{at_s} s", anchor="middle", fill=FAINT)

    def _away(self) -> None:
        """Draw a labelled band over the time in which learners are offline."""
        absences = [absence for track in self._story.tracks.values() for absence in track.absences]
        for absence in absences:
            left, right = self._x(absence.from_s), self._x(absence.until_s or self._end_s)
            self._canvas.box(left, TOP, right - left, HEIGHT, "#fee2e2", opacity=0.4)
        leave = [absence.from_s for absence in absences]
        back = [absence.until_s for absence in absences if absence.until_s is not None]
        for times, words, anchor in ((leave, "killed", "end"), (back, "back", "start")):
            for group in _groups(times, TOGETHER * self._end_s):
                x = self._x(group[0])
                self._canvas.line((x, TOP - 8), (x, self._bottom), INK, dash="3 3")
                self._canvas.text(x + (4 if anchor == "start" else -4), TOP - 2, f"{len(group)} {words}", anchor=anchor)
        from_s, until_s = max(leave, default=0.0), min(back, default=self._end_s)
        if leave and from_s < until_s and (missing := self._missing()):
            x, y = self._x((from_s + until_s) / 2), self._y(0.5)
            self._canvas.text(x, y, "no live learner has", anchor="middle")
            self._canvas.text(x, y + 17, f"images of {missing}", anchor="middle")

    def _missing(self) -> str:
        """List the digits of which only the killed learners have images."""
        tracks = self._story.tracks.values()
        there = {digit for track in tracks if not track.absences for digit in track.digits}
        return ", ".join(str(digit) for digit in sorted({digit for track in tracks for digit in track.digits} - there))

    def _without(self) -> None:
        """Draw the two baselines, central training and a learner alone, with labels on the right."""
        story = self._story
        for accuracy, above, below in (
            (story.together, "central training with", "all images in one place"),
            (story.one_alone, "one learner alone,", "on average"),
        ):
            y = self._y(accuracy)
            self._canvas.line((LEFT, y), (WIDTH - RIGHT, y), INK, dash="7 4")
            self._canvas.text(WIDTH - RIGHT + 8, y + 4, f"{accuracy:.0%}", bold=True)
            self._canvas.text(WIDTH - RIGHT + 8, y + 19, above, fill=FAINT, size=11)
            self._canvas.text(WIDTH - RIGHT + 8, y + 32, below, fill=FAINT, size=11)

    def _curve(self, name: str, track: LearnerHistory) -> None:
        """Draw a learner's accuracy, with a cross where it was killed and a dot where it returned."""
        colour, width = self._colours.get(name, STAYS), 2.2 if name in self._colours else 1.5
        from_s = 0.0
        for absence in [*track.absences, None]:
            until_s = self._end_s if absence is None else absence.from_s
            points = [
                (self._x(each.at_s), self._y(each.accuracy)) for each in track.rounds if from_s <= each.at_s <= until_s
            ]
            if not points:
                continue
            self._canvas.curve(points, colour, width=width, title=name)
            if from_s:
                self._canvas.dot(*points[0], colour, radius=4.5)
            if absence is not None:
                x, y = points[-1]
                self._canvas.line((x - 5, y - 5), (x + 5, y + 5), colour, width=2.5)
                self._canvas.line((x + 5, y - 5), (x - 5, y + 5), colour, width=2.5)
                from_s = absence.until_s or self._end_s

    def _heads(self) -> None:
        y = self._lanes - 12
        self._canvas.text(12, y, "learner", bold=True)
        self._canvas.text(92, y, "has digits", bold=True)
        self._canvas.text(LEFT, y, "when it was online", bold=True)
        self._canvas.text(WIDTH - RIGHT + 8, y, "final accuracy", bold=True)

    def _lane(self, name: str, track: LearnerHistory, y: float) -> None:
        colour = self._colours.get(name, STAYS)
        self._canvas.text(12, y + 14, name)
        self._canvas.text(92, y + 14, " ".join(map(str, track.digits)), fill=FAINT)
        self._canvas.text(WIDTH - RIGHT + 8, y + 14, f"{track.accuracy:.0%}")
        from_s = track.rounds[0].at_s if track.rounds else self._end_s
        for absence in [*track.absences, None]:
            until_s = self._end_s if absence is None else absence.from_s
            self._canvas.box(self._x(from_s), y + 5, self._x(until_s) - self._x(from_s), 10, colour)
            if absence is not None:
                from_s = self._end_s if absence.until_s is None else absence.until_s
                middle = (self._x(absence.from_s) + self._x(from_s)) / 2
                words = f"{from_s - absence.from_s:.0f} s away"
                self._canvas.text(middle, y + 14, words, anchor="middle", fill=FAINT, size=11)


def _groups(times: Sequence[float], near_s: float) -> list[list[float]]:
    """Sort the times, and group those that are close together."""
    groups: list[list[float]] = []
    for at_s in sorted(times):
        if groups and at_s - groups[-1][0] <= near_s:
            groups[-1].append(at_s)
        else:
            groups.append([at_s])
    return groups


def page(story: LearningHistory) -> str:
    """Return the report as a self-contained HTML page."""
    plan = story.plan
    return html_page(
        f"{plan.agents} learners teach one another to read",
        "<p>Each learner has images of only a few handwritten digits, and never shares them. After each of "
        f"{plan.rounds} rounds of training, it sends its model to the others and continues with the average of their "
        f"models and its own. There is no coordinator. {len(plan.leavers)} learners are killed during the run (&#215;) "
        "and come back (&#9679;). Accuracy is measured on new images that no learner has trained on.</p>\n"
        f"{AccuracyPlot(story).svg()}"
        "<p>Images: Optical Recognition of Handwritten Digits, by E. Alpaydin and C. Kaynak, "
        '<a href="https://doi.org/10.24432/C50P49">UCI Machine Learning Repository</a> (CC BY 4.0).</p>',
    )
