"""Plots the street's day in three charts, and each house's bill."""

from __future__ import annotations

from collections.abc import Sequence
from math import ceil

from ..paper import BLUE, FAINT, GREEN, GRID, INK, ORANGE, RED, SKY, Paper
from .books import EURO
from .day import NOON, Day
from .screen import owns
from .sky import HOURS, STEPS

WIDTH, HEIGHT = 1180.0, 690.0
LEFT, RIGHT = 62.0, 740.0
BILLS, BILLS_END = 930.0, 1150.0
SUN, EXCHANGE, PRICES = (84.0, 224.0), (272.0, 432.0), (480.0, 620.0)
"""The positions of the charts."""
ROW = 31.0
"""The height of one house's bill."""
RING = 6.5
"""The radius of the ring that marks a house's bill with the failure. The ring surrounds the dot for its normal bill."""


class Chart:
    """One chart that spans the day.

    Args:
        top, bottom: the chart's edges on the canvas.
        low, high: the range of the values.
    """

    def __init__(self, paper: Paper, top: float, bottom: float, low: float, high: float) -> None:
        self.paper = paper
        self.top, self.bottom = top, bottom
        self._low, self._high = low, high

    def at(self, hour: float, value: float) -> tuple[float, float]:
        """Convert a value to canvas coordinates."""
        share = (value - self._low) / (self._high - self._low)
        return LEFT + (RIGHT - LEFT) * hour / 24, self.bottom - (self.bottom - self.top) * share

    def frame(self, title: str, marks: Sequence[float]) -> None:
        """Title, lines and labels."""
        self.paper.text(LEFT, self.top - 9, title, bold=True)
        for mark in marks:
            start, end = self.at(0, mark), self.at(24, mark)
            self.paper.line(start, end)
            self.paper.text(LEFT - 8, start[1] + 4, f"{mark:g}", anchor="end", fill=FAINT, size=11)
        for hour in range(0, 25, 3):
            x, _ = self.at(hour, self._low)
            self.paper.line((x, self.bottom), (x, self.bottom + 4), FAINT)

    def line(self, values: Sequence[float], colour: str, *, dash: str = "", width: float = 2.0) -> None:
        """Draw a curve with one value per step."""
        self.paper.curve(self._points(values), colour, dash=dash, width=width)

    def area(self, values: Sequence[float], fill: str, floor: Sequence[float] | None = None) -> None:
        """Fill the area between two curves."""
        under = self._points(floor or [0.0] * len(values))
        self.paper.area([*self._points(values), *reversed(under)], fill)

    def _points(self, values: Sequence[float]) -> list[tuple[float, float]]:
        return [self.at((step + 0.5) * HOURS, value) for step, value in enumerate(values)]


def draw(alone: Day, market: Day, failed: Day | None, fails: str | None, about: str) -> str:
    """Return the SVG.

    Args:
        alone: the day without a market.
        market: the day with the market.
        failed: the day with a failure, if there was one. The charts then show this day.
        fails: the household that failed.
        about: a description of the run.
    """
    count = len(alone.houses)
    paper = Paper(
        WIDTH, max(HEIGHT, 194 + ROW * count), f"{count} households trade solar energy for a day, and what they pay"
    )
    paper.text(16, 26, f"{count} households trade what their roofs make", size=15, bold=True)
    paper.text(16, 44, about, fill=FAINT)
    shown = failed or market
    _sun(paper, shown)
    _exchange(paper, alone, shown)
    prices = _prices(paper, shown)
    for hour in range(0, 25, 3):
        x, _ = prices.at(hour, 0)
        paper.text(x, prices.bottom + 18, f"{hour:02}:00", anchor="middle", fill=FAINT, size=11)
    paper.text((LEFT + RIGHT) / 2, prices.bottom + 36, "time of day", anchor="middle", fill=FAINT)
    if failed is not None:
        x, _ = prices.at(NOON * HOURS, 0)
        for top, bottom in ((SUN[0] - 18, SUN[1]), EXCHANGE, PRICES):
            paper.line((x, top), (x, bottom), INK, width=1.5, dash="4 3")
        paper.text(x + 5, SUN[0] - 9, f"{fails} fails", size=11)
    _bills(paper, alone, market, failed, fails)
    return paper.svg()


def _kw(wh: Sequence[int]) -> list[float]:
    return [each / HOURS / 1000 for each in wh]


def _top(values: Sequence[float], step: float) -> float:
    return step * (int(max(values) / step) + 1)


def _marks(low: float, high: float, step: int) -> range:
    """Return at most about ten multiples of `step` within a range."""
    step *= ceil((high - low) / step / 10)
    return range(step * ceil(low / step), int(high) + 1, step)


def _sun(paper: Paper, day: Day) -> None:
    made = _kw([sum(house.made[step] for house in day.houses) for step in range(STEPS)])
    used = _kw([sum(house.used[step] for house in day.houses) for step in range(STEPS)])
    high = _top([*made, *used], 5)
    chart = Chart(paper, *SUN, 0, high)
    chart.frame("the street, kW", _marks(0, high, 10 if high > 10 else 1))
    chart.area(made, ORANGE)
    chart.line(used, BLUE)
    _key(paper, 190, 75, ((ORANGE, "roofs make"), (BLUE, "households use")))


def _exchange(paper: Paper, alone: Day, day: Day) -> None:
    traded, imports = _kw(day.books.traded), _kw(day.books.imports)
    exports = [-each for each in _kw(day.books.exports)]
    before = _kw(alone.books.imports), [-each for each in _kw(alone.books.exports)]
    stacked = [a + b for a, b in zip(traded, imports, strict=True)]
    high, low = _top([*stacked, *before[0]], 5), -_top([-each for each in (*exports, *before[1])], 5)
    chart = Chart(paper, *EXCHANGE, low, high)
    chart.frame("where it came from, and went, kW", _marks(low, high, 5))
    chart.area(traded, GREEN)
    chart.area(stacked, RED, traded)
    chart.area(exports, SKY)
    for curve in before:
        chart.line(curve, INK, dash="2 2", width=1.0)
    names = ((GREEN, "neighbours"), (RED, "from the grid"), (SKY, "to the grid"), (INK, "grid, without market"))
    _key(paper, 310, 263, names)


def _prices(paper: Paper, day: Day) -> Chart:
    retail, feed_in = ([price / 100 for price in prices] for prices in zip(*day.tariff, strict=True))
    low, high = min(0, *feed_in), _top([0, *retail], 10)
    chart = Chart(paper, *PRICES, low, high)
    chart.frame("mean price among neighbours, cents a kWh", _marks(low, high, 10))
    for cents, words in ((retail, "the grid sells"), (feed_in, "the grid buys")):
        chart.line(cents, INK, dash="5 3", width=1.0)
        x, y = chart.at(0, cents[0])
        chart.paper.text(x + 6, y - 5, words, size=11)
    for step, price in enumerate(day.books.prices):
        if price is not None:
            chart.paper.dot(*chart.at((step + 0.5) * HOURS, price / 100), GREEN, radius=3)
    return chart


def _key(paper: Paper, x: float, y: float, names: Sequence[tuple[str, str]]) -> None:
    for colour, words in names:
        if colour == INK:
            paper.line((x - 4, y - 4), (x + 11, y - 4), INK, dash="2 2")
        else:
            paper.box(x, y - 9, 10, 10, colour)
        paper.text(x + 14, y, words, size=11)
        x += 28 + 6.4 * len(words)


def _bills(paper: Paper, alone: Day, market: Day, failed: Day | None, fails: str | None) -> None:
    days = [day.books.accounts for day in (alone, market, failed) if day is not None]
    bills = [account.bill / EURO for accounts in days for account in accounts.values()]
    low, high = int(min(bills)) - 1, int(max(bills)) + 1
    top = 112.0
    bottom = top + ROW * len(alone.houses)

    def x(euros: float) -> float:
        return BILLS + (BILLS_END - BILLS) * (euros - low) / (high - low)

    paper.text(780, 75, "what each house pays, euros a day", bold=True)
    for euros in _marks(low, high, 1):
        paper.line((x(euros), top - 8), (x(euros), bottom), FAINT if euros == 0 else GRID)
        paper.text(x(euros), bottom + 18, f"{euros}", anchor="middle", fill=FAINT, size=11)
    paper.text(x((low + high) / 2), bottom + 36, "euros (below 0: it is paid)", anchor="middle", fill=FAINT)
    left = 780.0
    for colour, radius, words in ((INK, 4.0, "alone"), (GREEN, 4.0, "market"), (RED, RING, "market, one fails")):
        paper.dot(left + 5, 92, colour, radius=radius, hollow=colour != GREEN)
        paper.text(left + 17, 96, words, size=11)
        left += 34 + 6.4 * len(words)
    for number, house in enumerate(alone.houses):
        y = top + ROW * (number + 0.5)
        before, after = (accounts[house.name].bill / EURO for accounts in days[:2])
        paper.text(780, y, house.name, bold=house.name == fails)
        paper.text(780, y + 12, owns(house), fill=FAINT, size=10)
        paper.line((x(before), y), (x(after), y), FAINT, width=2)
        if failed is not None:
            paper.dot(x(days[2][house.name].bill / EURO), y, RED, radius=RING, hollow=True)
        paper.dot(x(before), y, INK, hollow=True)
        paper.dot(x(after), y, GREEN)
