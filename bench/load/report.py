"""The results of a load test as tables, as JSON, and as an HTML page with latency and throughput charts."""

from __future__ import annotations

from dataclasses import asdict
from html import escape
from typing import Any

from rich.console import Console

from agentbus.load import _chart as chart
from agentbus.load._report import latencies

from .conductor import Result


def document(result: Result, about: dict[str, Any]) -> dict[str, Any]:
    """Return all results in a form that can be written as JSON."""
    limit = result.limit
    return {
        "about": about,
        "settings": asdict(result.settings),
        "totals": {
            "due": result.due,
            "sent": result.sent,
            "received": result.received,
            "distinct": result.distinct,
            "answered": result.answered,
            "lost": result.lost,
            "dropped by full mailboxes": result.dropped,
            "duplicates": result.received - result.distinct,
            "failures": dict(result.failures),
            "discrepancies": result.discrepancies(),
        },
        "message bytes": result.bytes,
        "rate sent": result.sent / max(result.took_s, 1e-9),
        "rate delivered": result.delivered / max(result.took_s, 1e-9),
        "latency since due, ms": result.since_due.summary(),
        "latency since sent, ms": result.since_sent.summary(),
        "delivered by the second": {str(second): result.seconds[second] for second in sorted(result.seconds)},
        "limit": {"who": limit.who, "text": limit.text},
        "generators": [asdict(one) for one in result.generators],
        "agents' processes": [asdict(one) for one in result.targets],
    }


def show(console: Console, result: Result) -> None:
    """Print the results."""
    settings, took = result.settings, max(result.took_s, 1e-9)
    asked = f"{settings.rate:,.0f}/s" if settings.rate else "as fast as possible"
    console.print(
        f"{settings.pattern}, {asked}, {result.bytes} bytes, {settings.agents} agents, "
        f"{settings.processes} generators, {settings.duration_s:g} s, {settings.url}",
        markup=False,
        soft_wrap=True,
    )
    console.print(latencies(result.since_due, result.since_sent if settings.rate else None))
    failures = ", ".join(f"{count} {kind}" for kind, count in sorted(result.failures.items())) or "none"
    for line in (
        f"sent {result.sent:,} of {result.due:,} ({result.sent / took:,.0f}/s), "
        f"delivered {result.delivered:,} ({result.delivered / took:,.0f}/s)",
        f"lost {result.lost:,}, {result.dropped:,} dropped by full mailboxes, "
        f"{result.received - result.distinct:,} duplicates; errors: {failures}",
        *(f"THE TOTALS DO NOT ADD UP: {text}" for text in result.discrepancies()),
        result.limit.text,
    ):
        console.print(line, markup=False, soft_wrap=True)


def page(result: Result, about: dict[str, Any]) -> str:
    """A self-contained HTML page."""
    settings = result.settings
    told = (
        f"{settings.pattern}, {f'{settings.rate:,.0f}/s' if settings.rate else 'maximum rate'}, {result.bytes} bytes, "
        f"{settings.agents} agents, {settings.url}; {about['machine']}, {about['cores']} cores, {about['when']}"
    )
    colours = "Red: since the message was due. Grey: since it was sent."
    sections = (
        f"<p><b>{escape(result.limit.text)}</b></p>",
        chart.section("Latency by percentile", colours, chart.percentiles(result.since_due, result.since_sent)),
        chart.section("Messages delivered per second", "", chart.bars(result.seconds)),
    )
    return chart.page("agentbus load test", told, sections)
