"""The plot of a run, as SVG: each learner's accuracy over time, and below it when it was there. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from html import escape

from ._run_history import Story, Track

WIDTH, LEFT, RIGHT, TOP = 1100.0, 190.0, 170.0, 44.0
HEIGHT, LANE = 360.0, 22.0
INK, FAINT, GRID, STAYS = "#1f2937", "#6b7280", "#e5e7eb", "#9db4cc"
LEAVES = ("#d55e00", "#0072b2", "#009e73", "#cc79a7", "#e69f00", "#56b4e9")
"""Colours that people of all kinds of colour vision can tell apart (M. Okabe and K. Ito 2008)."""
TOGETHER = 0.09
"""Learners that leave or come back within that share of the time are told of together."""


class Drawing:
    """One plot.

    Args:
        story: what happened.
    """

    def __init__(self, story: Story) -> None:
        self._story = story
        self._end_s = max(story.end_s, 1.0)
        self._bottom = TOP + HEIGHT
        self._lanes = self._bottom + 62
        leavers = [name for name, track in story.tracks.items() if track.absences]
        self._colours = {name: LEAVES[index % len(LEAVES)] for index, name in enumerate(leavers)}

    def svg(self) -> str:
        """The picture."""
        tall = self._lanes + LANE * len(self._story.tracks) + 8
        parts = [
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH:g} {tall:g}" font-size="13" role="img" '
            'font-family="DejaVu Sans, Helvetica, Arial, sans-serif" aria-label="accuracy of each learner over time">',
            f'<rect width="{WIDTH:g}" height="{tall:g}" fill="#ffffff"/>',
            *self._away(),
            *self._axes(),
            *self._without(),
        ]
        tracks = self._story.tracks
        for name in sorted(tracks, key=self._colours.__contains__):  # those that leave lie on top
            parts += self._curve(name, tracks[name])
        for index, (name, track) in enumerate(tracks.items()):
            parts += self._lane(name, track, self._lanes + LANE * index)
        return "\n".join([*parts, *self._heads(), "</svg>"])

    # -- parts ---------------------------------------------------------------------------------------------------------

    def _x(self, at_s: float) -> float:
        return LEFT + (WIDTH - LEFT - RIGHT) * at_s / self._end_s

    def _y(self, accuracy: float) -> float:
        return self._bottom - HEIGHT * accuracy

    def _axes(self) -> Iterable[str]:
        yield _text(LEFT, TOP - 24, "Share of new images that each learner reads right", bold=True)
        for percent in range(0, 101, 20):
            y = self._y(percent / 100)
            yield _line(LEFT, y, WIDTH - RIGHT, y, GRID)
            yield _text(LEFT - 8, y + 4, f"{percent}%", anchor="end", fill=FAINT)
        step = next(step for step in (1, 2, 5, 10, 30, 60, 300, 1800, 7200) if self._end_s / step <= 12 or step == 7200)
        for at_s in range(0, int(self._end_s) + 1, step):
            yield _text(self._x(at_s), self._bottom + 18, f"{at_s} s", anchor="middle", fill=FAINT)

    def _away(self) -> Iterable[str]:
        """A band while learners are away, and words above it."""
        absences = [absence for track in self._story.tracks.values() for absence in track.absences]
        for absence in absences:
            left, right = self._x(absence.from_s), self._x(absence.until_s or self._end_s)
            yield _box(left, TOP, right - left, HEIGHT, "#fee2e2", opacity=0.4)
        leave = [absence.from_s for absence in absences]
        back = [absence.until_s for absence in absences if absence.until_s is not None]
        for times, words, anchor in ((leave, "killed", "end"), (back, "back", "start")):
            for group in _groups(times, TOGETHER * self._end_s):
                x = self._x(group[0])
                yield _line(x, TOP - 8, x, self._bottom, INK, dash="3 3")
                yield _text(x + (4 if anchor == "start" else -4), TOP - 2, f"{len(group)} {words}", anchor=anchor)
        from_s, until_s = max(leave, default=0.0), min(back, default=self._end_s)
        if leave and from_s < until_s and (missing := self._missing()):
            x, y = self._x((from_s + until_s) / 2), self._y(0.5)
            yield _text(x, y, "nobody there has", anchor="middle")
            yield _text(x, y + 17, f"images of {missing}", anchor="middle")

    def _missing(self) -> str:
        """The digits that only those that left have images of."""
        tracks = self._story.tracks.values()
        there = {digit for track in tracks if not track.absences for digit in track.digits}
        return ", ".join(str(digit) for digit in sorted({digit for track in tracks for digit in track.digits} - there))

    def _without(self) -> Iterable[str]:
        """What is reached without the others, as lines with their names on the right."""
        story = self._story
        for accuracy, above, below in (
            (story.together, "a plain loop with", "all images in one place"),
            (story.one_alone, "one learner alone,", "on average"),
        ):
            y = self._y(accuracy)
            yield _line(LEFT, y, WIDTH - RIGHT, y, INK, dash="7 4")
            yield _text(WIDTH - RIGHT + 8, y + 4, f"{accuracy:.0%}", bold=True)
            yield _text(WIDTH - RIGHT + 8, y + 19, above, fill=FAINT, size=11)
            yield _text(WIDTH - RIGHT + 8, y + 32, below, fill=FAINT, size=11)

    def _curve(self, name: str, track: Track) -> Iterable[str]:
        """The accuracy: a line for each time that the learner was there, a cross where it was killed, a dot where it
        came back."""
        colour, width = self._colours.get(name, STAYS), 2.2 if name in self._colours else 1.5
        from_s = 0.0
        for absence in [*track.absences, None]:
            until_s = self._end_s if absence is None else absence.from_s
            points = [
                (self._x(each.at_s), self._y(each.accuracy)) for each in track.rounds if from_s <= each.at_s <= until_s
            ]
            if not points:
                continue
            path = " ".join(f"{x:.1f},{y:.1f}" for x, y in points)
            yield (
                f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="{width}" '
                f'stroke-linejoin="round"><title>{escape(name)}</title></polyline>'
            )
            if from_s:
                yield f'<circle cx="{points[0][0]:.1f}" cy="{points[0][1]:.1f}" r="4.5" fill="{colour}"/>'
            if absence is not None:
                x, y = points[-1]
                yield f'<path d="M{x - 5:.1f} {y - 5:.1f}l10 10m0 -10l-10 10" stroke="{colour}" stroke-width="2.5"/>'
                from_s = absence.until_s or self._end_s

    def _heads(self) -> Iterable[str]:
        y = self._lanes - 12
        yield _text(12, y, "learner", bold=True)
        yield _text(92, y, "has digits", bold=True)
        yield _text(LEFT, y, "when it was there", bold=True)
        yield _text(WIDTH - RIGHT + 8, y, "reads at the end", bold=True)

    def _lane(self, name: str, track: Track, y: float) -> Iterable[str]:
        colour = self._colours.get(name, STAYS)
        yield _text(12, y + 14, name)
        yield _text(92, y + 14, " ".join(map(str, track.digits)), fill=FAINT)
        yield _text(WIDTH - RIGHT + 8, y + 14, f"{track.accuracy:.0%}")
        from_s = track.rounds[0].at_s if track.rounds else self._end_s
        for absence in [*track.absences, None]:
            until_s = self._end_s if absence is None else absence.from_s
            yield _box(self._x(from_s), y + 5, self._x(until_s) - self._x(from_s), 10, colour)
            if absence is not None:
                from_s = self._end_s if absence.until_s is None else absence.until_s
                middle = (self._x(absence.from_s) + self._x(from_s)) / 2
                words = f"{from_s - absence.from_s:.0f} s away"
                yield _text(middle, y + 14, words, anchor="middle", fill=FAINT, size=11)


def _groups(times: Sequence[float], near_s: float) -> list[list[float]]:
    """The times in order, those near one another together."""
    groups: list[list[float]] = []
    for at_s in sorted(times):
        if groups and at_s - groups[-1][0] <= near_s:
            groups[-1].append(at_s)
        else:
            groups.append([at_s])
    return groups


def _text(
    x: float, y: float, words: str, *, anchor: str = "start", fill: str = INK, size: float = 13, bold: bool = False
) -> str:
    weight = ' font-weight="bold"' if bold else ""
    return (
        f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}" fill="{fill}" font-size="{size:g}"{weight}>'
        f"{escape(words)}</text>"
    )


def _line(x1: float, y1: float, x2: float, y2: float, colour: str, *, dash: str = "") -> str:
    dashes = f' stroke-dasharray="{dash}"' if dash else ""
    return f'<line x1="{x1:.1f}" y1="{y1:.1f}" x2="{x2:.1f}" y2="{y2:.1f}" stroke="{colour}"{dashes}/>'


def _box(x: float, y: float, width: float, height: float, fill: str, *, opacity: float = 1.0) -> str:
    return (
        f'<rect x="{x:.1f}" y="{y:.1f}" width="{max(0.0, width):.1f}" height="{height:g}" fill="{fill}" '
        f'opacity="{opacity:g}"/>'
    )
