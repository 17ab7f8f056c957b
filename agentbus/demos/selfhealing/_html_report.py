"""The HTML report of the self-healing demo: a plot of the timeline, the table of faults, and the list of events."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from html import escape

from agentbus.observability._charts import FAINT, INK, Canvas, html_page

from ._fault_outcomes import FaultOutcome, outcomes
from ._run_result import COLUMNS, HealingResult, cells
from ._timeline import Injection, RunEvent, RunEventKind, RunTimeline, State, rates, spans

WIDTH, LEFT, RIGHT, TOP = 1200.0, 96.0, 16.0, 58.0
LANE, BROKER_LANE, RATE_HEIGHT = 24.0, 16.0, 64.0
BINS = 240
COLOURS = {
    State.STARTING: "#cbd5e1",
    State.WELL: "#94c5a4",
    State.STOPPED: "#f0a35e",
    State.CUT: "#b39ddb",
    State.LYING: "#e05d5d",
    State.SLOW: "#e3c04b",
    State.QUARANTINED: "#7f1d1d",
    State.PROBATION: "#7fb2e5",
    State.DOWN: "#1f2937",
}
BAND, DETECTED, RECOVERED = "#fde2e2", "#b91c1c", "#15803d"


class TimelinePlot:
    """Plots a run, with a lane for each agent, a band for each fault, and the total throughput.

    Args:
        timeline: the events of the run.
        brokers: the servers' names.
        end_s: where the picture ends, in seconds since the run began.
    """

    def __init__(self, timeline: RunTimeline, brokers: Sequence[str], end_s: float) -> None:
        self._timeline = timeline
        self._brokers = brokers
        self._end_s = max(end_s, 1.0)
        self._lanes = TOP + LANE * len(timeline.nodes)
        self._rates = self._lanes + BROKER_LANE * len(brokers) + 18
        self._height = self._rates + RATE_HEIGHT + 54
        self._canvas = Canvas(WIDTH, self._height, "timeline of the run", font_size=11)
        self._faults()
        self._axis()
        for index, node in enumerate(timeline.nodes):
            self._lane(node, TOP + LANE * index)
        for index, broker in enumerate(brokers):
            self._broker(broker, self._lanes + 4 + BROKER_LANE * index)
        self._throughput()
        self._marks()
        self._legend()

    def svg(self) -> str:
        """Return the plot as an SVG document."""
        return self._canvas.svg()

    def _triangle(self, x: float, y: float, colour: str, title: str = "") -> None:
        self._canvas.area([(x, y), (x - 4, y - 8), (x + 4, y - 8)], colour, title=title)

    def _bar(self, left: float, y: float, right: float, colour: str) -> None:
        self._canvas.box(left, y, max(0.8, right - left), 6, colour)

    def _x(self, at_s: float) -> float:
        return LEFT + (WIDTH - LEFT - RIGHT) * min(1.0, max(0.0, at_s / self._end_s))

    def _axis(self) -> None:
        bottom = self._rates + RATE_HEIGHT
        step = _step(self._end_s)
        for number in range(math.floor(self._end_s / step) + 1):
            x = self._x(number * step)
            self._canvas.line((x, TOP), (x, bottom), "#eef0f3")
            self._canvas.text(x, bottom + 13, f"{number * step:g} s", anchor="middle", fill=FAINT)

    def _faults(self) -> None:
        bottom = self._rates + RATE_HEIGHT
        for outcome in outcomes(self._timeline):
            from_s, until_s = outcome.fault.at_s, _over_s(outcome)
            left, right = self._x(from_s), self._x(self._end_s if until_s is None else until_s)
            title = f"{outcome.fault.kind}: {', '.join(outcome.fault.victims)}"
            self._canvas.box(left, TOP, max(1.0, right - left), bottom - TOP, BAND, opacity=0.6, title=title)

    def _marks(self) -> None:
        bottom = self._rates + RATE_HEIGHT
        for number, outcome in enumerate(outcomes(self._timeline)):
            x = self._x(outcome.fault.at_s)
            y = TOP - 30 + 12 * (number % 2)
            self._canvas.line((x, y + 3), (x, bottom), INK, dash="3 3")
            self._canvas.text(x + 3, y, outcome.fault.kind, bold=True)
            for after_s, colour, word in (
                (outcome.detect_s, DETECTED, "detected"),
                (outcome.recover_s, RECOVERED, "recovered"),
            ):
                if after_s is not None and outcome.from_s is not None:
                    at = self._x(outcome.from_s + after_s)
                    self._triangle(at, TOP - 1, colour, f"{word} after {after_s:.2f} s")
                    self._canvas.line((at, TOP), (at, bottom), colour, width=0.8)

    def _lane(self, node: str, y: float) -> None:
        self._canvas.text(LEFT - 8, y + LANE - 8, node, anchor="end")
        for span in spans(self._timeline, node, self._end_s):
            x, width = self._x(span.from_s), self._x(span.until_s) - self._x(span.from_s)
            title = f"{node} {span.state.value}, {span.from_s:.1f} to {span.until_s:.1f} s"
            self._canvas.box(x, y + LANE - 8, max(0.8, width), 5, COLOURS[span.state], title=title)
        self._bars(node, y + LANE - 9, LANE - 11)

    def _bars(self, node: str, base: float, height: float) -> None:
        """Draw a node's commits as bars, with wrong scores in red."""
        counts = rates(self._timeline.events, node, BINS, self._end_s / BINS)
        most = max((every for one in self._timeline.nodes for every, _ in self._rates_of(one)), default=0)
        width = (WIDTH - LEFT - RIGHT) / BINS
        for index, (every, wrong) in enumerate(counts):
            for count, colour in ((every, "#64748b"), (wrong, "#dc2626")):
                if count:
                    tall = height * min(1.0, count / most) ** 0.5
                    self._canvas.box(LEFT + index * width, base - tall, width * 0.8, tall, colour)

    def _rates_of(self, node: str) -> list[tuple[int, int]]:
        return rates(self._timeline.events, node, BINS, self._end_s / BINS)

    def _broker(self, name: str, y: float) -> None:
        self._canvas.text(LEFT - 8, y + 9, name, anchor="end", fill=FAINT)
        down_s: float | None = None
        self._bar(self._x(0.0), y + 3, self._x(self._end_s), "#dbe4ee")
        for event in self._timeline.events:
            if event.about == name and event.what is RunEventKind.BROKER_DOWN:
                down_s = event.at_s
            elif event.about == name and event.what is RunEventKind.BROKER_UP and down_s is not None:
                self._bar(self._x(down_s), y + 3, self._x(event.at_s), COLOURS[State.DOWN])
                down_s = None
        if down_s is not None:
            self._bar(self._x(down_s), y + 3, self._x(self._end_s), COLOURS[State.DOWN])

    def _throughput(self) -> None:
        width_s = self._end_s / BINS
        counts = [every / width_s for every, _ in rates(self._timeline.events, "", BINS, width_s)]
        most = max([*counts, 1.0])
        base = self._rates + RATE_HEIGHT
        points = [
            (self._x((index + 0.5) * width_s), base - RATE_HEIGHT * count / most) for index, count in enumerate(counts)
        ]
        self._canvas.area([(LEFT, base), *points, (WIDTH - RIGHT, base)], "#475569", opacity=0.75)
        self._canvas.text(LEFT - 8, self._rates + 10, f"{most:,.0f}", anchor="end", fill=FAINT)
        self._canvas.text(LEFT - 8, base, "records/s", anchor="end", fill=FAINT)

    def _legend(self) -> None:
        x, y = LEFT, self._height - 18
        used = {span.state for node in self._timeline.nodes for span in spans(self._timeline, node, self._end_s)}
        for state in (state for state in State if state in used):
            self._canvas.box(x, y - 8, 10, 8, COLOURS[state])
            self._canvas.text(x + 14, y, state.value)
            x += 26 + 6.6 * len(state.value)
        for colour, word in ((DETECTED, "detected"), (RECOVERED, "recovered")):
            self._triangle(x + 5, y, colour)
            self._canvas.text(x + 14, y, word)
            x += 26 + 6.6 * len(word)
        for colour, word in (("#64748b", "records committed"), ("#dc2626", "of them wrong")):
            self._canvas.box(x + 2, y - 8, 5, 8, colour)
            self._canvas.text(x + 14, y, word)
            x += 26 + 6.6 * len(word)


def _over_s(outcome: FaultOutcome) -> float | None:
    """Return when a fault was over: its shards had recovered, and the demo had ended it if it can be ended."""
    if outcome.from_s is None or outcome.recover_s is None:
        return None
    fault: Injection = outcome.fault
    ends = [outcome.from_s + outcome.recover_s]
    if fault.kind in ("stop", "partition"):
        if fault.lifted_s is None:
            return None
        ends.append(fault.lifted_s)
    return max(ends)


def _step(seconds: float) -> float:
    """Return the seconds between two axis labels, so that there are about twelve labels."""
    return next(step for step in (1, 2, 5, 10, 20, 30, 60, 120, 300, 600, 3600) if seconds / step <= 14 or step == 3600)


QUIET = frozenset({RunEventKind.COMMITTED, RunEventKind.SUSPECTED})
"""Events that appear in the plot, but are too frequent for the list."""
STYLE = """
table { border-collapse: collapse; }
th, td { padding: 3px 12px 3px 0; text-align: left; border-bottom: 1px solid #e5e7eb; }
td.number { text-align: right; font-variant-numeric: tabular-nums; }
.good { color: #15803d; } .bad { color: #b91c1c; }
"""


def page(verdict: HealingResult, brokers: Sequence[str]) -> str:
    """Return the report as a self-contained HTML page."""
    picture = TimelinePlot(verdict.timeline, brokers, verdict.elapsed_s).svg()
    word, kind = ("healed, and the answer is equal", "good") if verdict.ok else ("NOT healed", "bad")
    return html_page(
        "The network that repairs itself",
        f'<p><b class="{kind}">{word}</b></p>\n<p>{escape(verdict.about)}</p>\n{picture}'
        f"<h2>Faults</h2>\n{_table(verdict.outcomes)}\n{_answer(verdict)}\n"
        f"<h2>What happened</h2>\n{_events(verdict.timeline.events)}",
        style=STYLE,
    )


def _table(outcomes: Sequence[FaultOutcome]) -> str:
    head = "".join(f"<th>{escape(column)}</th>" for column in COLUMNS)
    rows = "\n".join(
        "<tr>"
        + "".join(
            f'<td class="{"number" if 1 < index < len(COLUMNS) - 1 else ""}">{escape(cell)}</td>'
            for index, cell in enumerate(cells(outcome))
        )
        + "</tr>"
        for outcome in outcomes
    )
    return f"<table><thead><tr>{head}</tr></thead><tbody>\n{rows}\n</tbody></table>"


def _answer(verdict: HealingResult) -> str:
    return "".join(
        f'<p class="{"good" if verdict.answer.ok else "bad"}">{escape(line)}</p>' for line in verdict.sentences()
    )


def _events(events: Iterable[RunEvent]) -> str:
    rows = "\n".join(
        f'<tr><td class="number">{event.at_s:.2f}</td><td>{escape(sentence)}</td></tr>'
        for event in events
        if event.what not in QUIET and (sentence := event.sentence())
    )
    return f"<table><tbody>\n{rows}\n</tbody></table>"
