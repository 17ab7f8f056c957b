"""Charts of a load test, as SVG in a page of HTML that needs nothing else."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from html import escape
from itertools import groupby
from math import ceil, log10

from ._latency import Latencies
from ._latency_timeline import Moment

WIDTH, HEIGHT, LEFT = 760, 260, 70
RED, GREY, BLUE = "#c62828", "#777", "#4c78a8"
_STEPS = (0.01, 0.1, 1.0, 10.0, 100.0, 1000.0, 10_000.0, 100_000.0, 1_000_000.0)
LABELS = 7
"""Of an axis of time, at most."""
Points = Iterable[tuple[float, float]]


def page(title: str, about: str, sections: Iterable[str]) -> str:
    """A self-contained page of HTML. `sections` are HTML already."""
    return (
        f"<!doctype html><html lang=en><meta charset=utf-8><title>{escape(title)}</title>"
        "<style>body{font:14px sans-serif;margin:2em;max-width:60em}td,th{padding:.2em .8em .2em 0;text-align:right}"
        f"</style><h1>{escape(title)}</h1><p>{escape(about)}</p>{''.join(sections)}</html>\n"
    )


def section(heading: str, text: str, chart: str) -> str:
    """A chart with its heading, and what its colours mean."""
    said = f"<p>{escape(text)}</p>" if text else ""
    return f'<h2>{escape(heading)}</h2>{said}<svg viewBox="0 0 {WIDTH + 40} {HEIGHT + 40}">{chart}</svg>'


def percentiles(since_due: Latencies, since_sent: Latencies | None) -> str:
    """Latencies by percentile, one nine a step."""
    shown = [(since_due, RED), *([(since_sent, GREY)] if since_sent is not None else [])]
    greatest = max(latencies.at(100.0) for latencies, _ in shown) * 1e3
    nines = "".join(
        f'<text x="{_nines(at):.0f}" y="{HEIGHT + 18}" font-size="11" text-anchor="middle">{at:g}%</text>'
        for at in (0, 90, 99, 99.9, 99.99, 99.999)
    )
    lines = "".join(
        _line(((_nines(at), _y(value, greatest)) for at, value in latencies.curve()), colour)
        for latencies, colour in shown
    )
    return nines + _levels(greatest) + lines


def over_time(moments: Sequence[Moment]) -> str:
    """The median and the 99th percentile of each moment, with the messages that were due in a second. Where none was
    answered, the lines have a gap."""
    greatest = max((moment.high_s for moment in moments), default=0.0) * 1e3
    if not greatest:
        return ""
    end = moments[-1].begin_s + moments[-1].seconds

    def place(moment: Moment) -> float:
        return _time(moment.begin_s + moment.seconds / 2, end)

    drawn = [_levels(greatest)]
    for answered, run in groupby(moments, lambda moment: moment.high_s > 0):
        if answered:
            together = list(run)
            drawn.append(_line(((place(one), _y(one.high_s * 1e3, greatest)) for one in together), RED))
            drawn.append(_line(((place(one), _y(one.middle_s * 1e3, greatest)) for one in together), GREY))
    for one in moments[:: ceil(len(moments) / LABELS)]:
        for row, told in ((18, f"{one.begin_s} s"), (32, f"{one.answered + one.failed:,.0f}/s")):
            drawn.append(
                f'<text x="{place(one):.0f}" y="{HEIGHT + row}" font-size="11" text-anchor="middle">{told}</text>'
            )
    return "".join(drawn)


def bars(good: Mapping[int, float], bad: Mapping[int, float] | None = None, *, seconds: int = 1) -> str:
    """Messages a second, each bar for so many seconds; those that failed in red on top."""
    bad = bad or {}
    if not (good or bad):
        return ""
    end = max([*good, *bad]) + seconds
    most = max(good.get(at, 0) + bad.get(at, 0) for at in {*good, *bad}) or 1
    width = (WIDTH - LEFT) * seconds / end

    def bar(at: int, below: float, count: float, colour: str) -> str:
        height = HEIGHT * count / most
        return (
            f'<rect x="{_time(at, end):.1f}" y="{HEIGHT - HEIGHT * below / most - height:.1f}" '
            f'width="{max(1.0, width - 1):.1f}" height="{height:.1f}" fill="{colour}"/>'
        )

    drawn = [bar(at, 0.0, count, BLUE) for at, count in good.items()]
    drawn += [bar(at, good.get(at, 0), count, RED) for at, count in bad.items() if count]
    label = f'<text x="{LEFT - 6}" y="12" font-size="11" text-anchor="end">{most:,.0f}/s</text>'
    return "".join(drawn) + label + _end(end)


def _line(points: Points, colour: str) -> str:
    told = [f"{x:.1f},{y:.1f}" for x, y in points]
    shape = " ".join(told if len(told) > 1 else told * 2)  # a single point is seen by its round end
    return f'<polyline points="{shape}" fill="none" stroke="{colour}" stroke-width="2" stroke-linecap="round"/>'


def _end(end_s: int) -> str:
    return f'<text x="{WIDTH}" y="{HEIGHT + 18}" font-size="11" text-anchor="end">{end_s} s</text>'


def _time(at_s: float, end_s: float) -> float:
    return LEFT + (WIDTH - LEFT) * at_s / end_s


def _nines(percentile: float) -> float:
    """One nine each step: 0, 90, 99, 99.9, ..."""
    return LEFT + (WIDTH - LEFT) * min(5.0, -log10(max(1e-5, 1 - percentile / 100))) / 5.0


def _y(milliseconds: float, greatest: float) -> float:
    low, high = log10(0.01), log10(max(greatest, 1.0))
    return HEIGHT - (HEIGHT - 10) * (log10(max(0.01, milliseconds)) - low) / (high - low)


def _levels(greatest: float) -> str:
    return "".join(
        f'<line x1="{LEFT}" x2="{WIDTH}" y1="{_y(step, greatest):.0f}" y2="{_y(step, greatest):.0f}" stroke="#ddd"/>'
        f'<text x="{LEFT - 6}" y="{_y(step, greatest) + 4:.0f}" font-size="11" text-anchor="end">{step:g} ms</text>'
        for step in _STEPS
        if step <= max(greatest, 1.0)
    )
