"""The latency and throughput charts in the HTML report of a load test."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from html import escape
from itertools import groupby
from math import ceil, log10

from ..observability._charts import Canvas, html_page
from ._latency_histograms import Latencies
from ._latency_timeline import Moment

WIDTH, HEIGHT, LEFT = 760, 260, 70
RED, GREY, BLUE = "#c62828", "#777", "#4c78a8"
_STEPS = (0.01, 0.1, 1.0, 10.0, 100.0, 1000.0, 10_000.0, 100_000.0, 1_000_000.0)
LABELS = 7
"""The maximum number of labels on a time axis."""


def page(title: str, about: str, sections: Iterable[str]) -> str:
    """Return a self-contained HTML page. `sections` are HTML already."""
    style = "body{max-width:60em}td,th{padding:.2em .8em .2em 0;text-align:right}"
    return html_page(title, f"<p>{escape(about)}</p>{''.join(sections)}", style=style)


def section(heading: str, text: str, chart: str) -> str:
    """Return the HTML of a chart with its heading, and with a caption that explains its colours."""
    canvas = _canvas(heading)
    canvas.paste(chart)
    explanation = f"<p>{escape(text)}</p>" if text else ""
    return f"<h2>{escape(heading)}</h2>{explanation}{canvas.svg()}"


def percentiles(since_due: Latencies, since_sent: Latencies | None) -> str:
    """Draw latency by percentile. Each step on the axis adds a nine: 90%, 99%, 99.9% and so on."""
    shown = [(since_due, RED), *([(since_sent, GREY)] if since_sent is not None else [])]
    greatest = max(latencies.at(100.0) for latencies, _ in shown) * 1e3
    canvas = _canvas()
    for at in (0, 90, 99, 99.9, 99.99, 99.999):
        canvas.text(_nines(at), HEIGHT + 18, f"{at:g}%", anchor="middle")
    _draw_levels(canvas, greatest)
    for latencies, colour in shown:
        canvas.curve(((_nines(at), _y(value, greatest)) for at, value in latencies.curve()), colour)
    return canvas.shapes()


def over_time(moments: Sequence[Moment]) -> str:
    """Draw the median and the 99th percentile over time, with the scheduled rate below the time axis.

    The lines have a gap where no message was answered.
    """
    greatest = max((moment.high_s for moment in moments), default=0.0) * 1e3
    if not greatest:
        return ""
    end = moments[-1].begin_s + moments[-1].seconds

    def place(moment: Moment) -> float:
        return _time(moment.begin_s + moment.seconds / 2, end)

    canvas = _canvas()
    _draw_levels(canvas, greatest)
    for answered, run in groupby(moments, lambda moment: moment.high_s > 0):
        if answered:
            together = list(run)
            canvas.curve(((place(one), _y(one.high_s * 1e3, greatest)) for one in together), RED)
            canvas.curve(((place(one), _y(one.middle_s * 1e3, greatest)) for one in together), GREY)
    for one in moments[:: ceil(len(moments) / LABELS)]:
        canvas.text(place(one), HEIGHT + 18, f"{one.begin_s} s", anchor="middle")
        canvas.text(place(one), HEIGHT + 32, f"{one.answered + one.failed:,.0f}/s", anchor="middle")
    return canvas.shapes()


def bars(good: Mapping[int, float], bad: Mapping[int, float] | None = None, *, seconds: int = 1) -> str:
    """Draw messages per second as bars that are `seconds` wide, with the failed messages in red on top."""
    bad = bad or {}
    if not (good or bad):
        return ""
    end = max([*good, *bad]) + seconds
    most = max(good.get(at, 0) + bad.get(at, 0) for at in {*good, *bad}) or 1
    width = max(1.0, (WIDTH - LEFT) * seconds / end - 1)
    canvas = _canvas()
    stacked = [(at, 0.0, count, BLUE) for at, count in good.items()]
    stacked += [(at, good.get(at, 0), count, RED) for at, count in bad.items() if count]
    for at, below, count, colour in stacked:
        canvas.box(_time(at, end), HEIGHT - HEIGHT * (below + count) / most, width, HEIGHT * count / most, colour)
    canvas.text(LEFT - 6, 12, f"{most:,.0f}/s", anchor="end")
    canvas.text(WIDTH, HEIGHT + 18, f"{end} s", anchor="end")
    return canvas.shapes()


def _canvas(label: str = "") -> Canvas:
    return Canvas(WIDTH + 40, HEIGHT + 40, label, font_size=11)


def _time(at_s: float, end_s: float) -> float:
    return LEFT + (WIDTH - LEFT) * at_s / end_s


def _nines(percentile: float) -> float:
    """Return the x coordinate of a percentile on the axis 0, 90, 99, 99.9, ..."""
    return LEFT + (WIDTH - LEFT) * min(5.0, -log10(max(1e-5, 1 - percentile / 100))) / 5.0


def _y(milliseconds: float, greatest: float) -> float:
    low, high = log10(0.01), log10(max(greatest, 1.0))
    return HEIGHT - (HEIGHT - 10) * (log10(max(0.01, milliseconds)) - low) / (high - low)


def _draw_levels(canvas: Canvas, greatest: float) -> None:
    for step in _STEPS:
        if step <= max(greatest, 1.0):
            y = _y(step, greatest)
            canvas.line((LEFT, y), (WIDTH, y))
            canvas.text(LEFT - 6, y + 4, f"{step:g} ms", anchor="end")
