"""Present the results of a load test as tables, lines of text and an HTML page."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from html import escape
from math import inf

from rich.console import Console
from rich.table import Table
from rich.text import Text

from .._text._terminal_escaping import printable
from . import _chart as chart
from ._job_outcomes import JobOutcomes
from ._latency_histograms import PERCENTILES, Latencies
from ._max_rate_runner import MaxRateResult
from ._pass_fail_thresholds import Condition
from ._result import LoadResult
from ._send_rate_profiles import shown

BIDDER_COLUMNS = ("bidder", "policy", "done", "share", "mean price", "refused", "failed")


def latencies(
    since_due: Latencies,
    since_sent: Latencies | None,
    *,
    more: dict[str, Latencies] | None = None,
    timed_out: int | None = None,
) -> Table:
    """Build the table of latencies by percentile.

    Args:
        since_due: the latencies measured from the scheduled send time.
        since_sent: the latencies measured from the actual send time, or None if there was no schedule.
        more: further rows, by their heading.
        timed_out: the number of requests that timed out, which the percentiles leave out.
    """
    table = Table("latency, ms", *(f"p{percentile:g}" for percentile in PERCENTILES), "max")
    if timed_out is not None:
        table.add_column("timed out")
    heading = "since it was due" if since_sent is not None else "since it was sent (no schedule: not corrected)"
    rows = {heading: since_due, **({"since it was sent": since_sent} if since_sent is not None else {}), **(more or {})}
    for name, measured in rows.items():
        table.add_row(
            Text(printable(name)),
            *(f"{value:,.3f}" if measured.count else "-" for value in measured.summary().values()),
            *([] if timed_out is None else [f"{timed_out:,}"]),
        )
    return table


def show(console: Console, found: LoadResult, *, judged: bool = True) -> None:
    """Print the results of a test. If `judged` is true, also name the bottleneck."""
    one, target = found.generator, found.target
    since_sent = one.since_sent if found.scheduled else None
    tables = [latencies(one.since_due, since_sent, more=target.more, timed_out=found.timed_out)]
    if found.nodes:
        tables.append(_table(*_nodes(found)))
    if target.jobs:
        tables.append(_table(BIDDER_COLUMNS, _bidders(target.jobs)))
    for table in tables:
        if not console.is_terminal:  # for a file, `grep` and `awk`
            table.box, table.pad_edge = None, False
        console.print(table)
    for line in (*_lines(found), *([found.limit.text] if judged else [])):
        console.print(printable(line), markup=False, highlight=False, soft_wrap=True)


def _table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> Table:
    table = Table(*columns)
    for row in rows:
        table.add_row(*(Text(printable(cell)) for cell in row))
    return table


def _html_table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    body = "".join("<tr>" + "".join(f"<td>{escape(cell)}" for cell in row) for row in rows)
    return f"<table><tr><th>{'<th>'.join(columns)}{body}</table>"


def _nodes(found: LoadResult) -> tuple[Sequence[str], list[Sequence[str]]]:
    """Return the columns and rows of the table of nodes."""
    columns = ["node", "answered" if found.target.answered else "handled", "share"]
    if not found.target.jobs:  # A failed job names its bidders, but not their nodes.
        columns.append("failed")
    total = max(1, sum(good for good, _ in found.nodes.values()))
    rows = ((name, f"{good:,}", f"{good / total:.1%}", f"{bad:,}") for name, (good, bad) in found.nodes.items())
    return columns, [row[: len(columns)] for row in rows]


def _bidders(jobs: JobOutcomes) -> Iterator[Sequence[str]]:
    for name, bidder in sorted(jobs.bidders.items()):
        done, share = f"{bidder.prices.count:,}", f"{jobs.share(bidder):.1%}"
        price = _price(bidder.prices.mean) if bidder.prices.count else "-"
        yield name, bidder.policy or "-", done, share, price, f"{bidder.refused:,}", f"{bidder.failed:,}"


def _price(price: float) -> str:
    return f"{price:,.2f}" if price >= 1 else f"{price:.3g}"


def _lines(found: LoadResult) -> Iterator[str]:
    one, target = found.generator, found.target
    ended = "; stopped early" if found.interrupted else ""
    yield f"{target.what}, {found.asked}, {one.took_s:.1f} s{ended}; latencies end when {target.measured}"
    under_way = f", {one.open:,} unfinished" if one.open else ""
    yield (
        f"sent {one.sent:,} of {one.due:,}, succeeded {found.succeeded:,} ({found.rate:,.1f}/s), "
        f"failed {found.failed:,} ({found.errors:.2%}){under_way}"
    )
    for kind, (count, why) in found.failures.items():
        yield f"  {count:,} {kind}: {why}"
    if target.jobs:
        yield f"jobs without a bid: {target.jobs.without_bid:,}"
        if prices := target.jobs.prices.summary():
            yield f"prices: {', '.join(f'{name} {_price(price)}' for name, price in prices.items())}"
        if target.jobs.waited.count:
            waited = ", ".join(f"{name} {ms:,.1f}" for name, ms in target.jobs.waited.summary().items())
            yield f"wait until a job started, ms: {waited}"
    for name, value in target.facts.items():
        yield f"{name}: {shown(value)}"
    if found.broker_only:
        yield "The agents reported no statistics, so these figures show only what the broker has received."


def verdict(found: LoadResult, conditions: Sequence[Condition]) -> Iterator[str]:
    """Describe the conditions that fail a test, and those that do not measure the agents."""
    if not found.target.answered and (texts := [each.text for each in conditions if each.percentile]):
        yield (
            f"note: {', '.join(texts)}: this latency ends when {found.target.measured}, and leaves out the handlers. "
            "Conditions on rate, backlog and errors measure the handlers."
        )
    for each in conditions:
        if each.fails(found):
            yield f"failed: {each.text}: {each.told(found)}"
            if (
                each.measure == "rate"
                and found.succeeded > each.value * found.generator.took_s
                and found.rate < each.value
            ):
                yield (
                    f"note: sending took {found.generator.took_s:.1f} s, but the completions were spread over "
                    f"{found.completing_s:.1f} s. The cause is a growing queue or varying latencies. A longer "
                    "--duration reduces only the effect of varying latencies."
                )


def measured(limit: Condition, found: LoadResult) -> str:
    """Describe a test's result for the limit. An event backlog that exceeds the limit is mentioned, too."""
    behind_s = found.target.behind_s
    behind = f", and the agents were {behind_s * 1e3:,.0f} ms behind" if behind_s > limit.value else ""
    return f"{limit.told(found)}{behind}"


def told(finding: MaxRateResult) -> list[str]:
    """Describe the result of a search as lines of text."""
    limit, held, broke = finding.limit, finding.held, finding.broke
    lines: list[str] = []
    if held is not None:
        nodes = len(held.nodes)
        each = f", {held.rate / nodes:,.1f}/s for each of {nodes} nodes" if nodes > 1 else ""
        before = f" (in 1 of {finding.failures + 1} tests)" if finding.failures else ""
        lines.append(f"{limit.text} holds up to {held.rate:,.1f}/s{each}: there, {limit.told(held)}{before}")
    elif finding.alone_s:
        takes = "fails" if finding.alone_s == inf else f"takes {finding.alone_s * 1e3:,.1f} ms or more"
        lines.append(f"{limit.text} holds at no rate: a message {takes} even if it is the only one in flight")
    elif broke is not None and not (finding.interrupted or finding.obstacle):
        lines.append(f"{limit.text} holds at no rate")
    elif not (finding.interrupted or finding.obstacle):
        lines.append(f"{limit.text}: there is no rate to find, because nothing was answered without an error")
    if broke is not None:
        short = f", and only {broke.generator.sent:,} of {broke.generator.due:,} were sent" if broke.short else ""
        lines.append(f"at {broke.asked}, {measured(limit, broke)}{short}")
        slow = 0 < finding.alone_s < inf and broke.limit.who == "agents"
        lines.append("Make the agents faster. Starting more of them does not help." if slow else broke.limit.text)
    if finding.spoiled:
        lines.append(f"tests repeated because other programs delayed the generator: {finding.spoiled}")
    more = "the agents may handle a higher rate" if held is not None else "no rate had met the limit yet"
    if finding.interrupted:
        lines.append(f"The search was stopped early: {more}.")
    elif finding.obstacle:
        lines.append(f"The search has ended because {finding.obstacle}: {more}.")
    return lines


def page(found: LoadResult, lines: list[str]) -> str:
    """Build a self-contained HTML page, with `lines` at the top."""
    one, target = found.generator, found.target
    moments = one.timeline.moments(until_s=one.took_s)
    seconds = moments[0].seconds if moments else 1
    good = {moment.begin_s: moment.answered for moment in moments}
    bad = {moment.begin_s: moment.failed for moment in moments}
    sections = (
        "".join(f"<p><b>{escape(line)}</b></p>" for line in lines),
        "".join(f"<p>{escape(line)}</p>" for line in _lines(found)),
        _html_table(*_nodes(found)) if found.nodes else "",
        _html_table(BIDDER_COLUMNS, _bidders(target.jobs)) if target.jobs else "",
        chart.section(
            "Latency over time",
            "Messages are grouped by the time at which they were due. Red: p99. Grey: median.",
            chart.over_time(moments),
        ),
        chart.section(
            "Latency by percentile",
            "Red: since the message was due. Grey: since it was sent.",
            chart.percentiles(one.since_due, one.since_sent if found.scheduled else None),
        ),
        chart.section(
            "Messages a second",
            "Messages are grouped by the time at which they were due. Blue: succeeded. Red: failed.",
            chart.bars(good, bad, seconds=seconds),
        ),
    )
    return chart.page("agentbus load", f"{target.what}, {found.asked}", sections)
