"""The tables of a soak test."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from rich.table import Table

from .course import Outcome
from .growth import grown, quarters
from .plan import Plan
from .tally import Row
from .vitals import Vitals

MIB = 1 << 20


def processes(outcome: Outcome, plan: Plan) -> Table:
    """Tabulate the resource usage of each process, as medians of the second, third and last quarter of the run."""
    table = Table("process", *Vitals._fields, "grows", title="medians after warm-up, mid-run and at the end")
    for number, samples in (*enumerate(outcome.vitals), *sorted(outcome.service_vitals.items())):
        medians = quarters(samples)
        verdict = ", ".join(grown(medians)) or "no" if plan.tells_growth else "run too short"
        table.add_row(str(number), *_columns(medians), verdict)
    return table


def grows(outcome: Outcome, plan: Plan) -> bool:
    """Whether a process grew by more than its limits. A short run cannot show that."""
    sampled = (*outcome.vitals, *outcome.service_vitals.values())
    return plan.tells_growth and any(grown(quarters(samples)) for samples in sampled)


def _columns(medians: Sequence[Vitals]) -> Iterator[str]:
    yield ", ".join(f"{each.memory / MIB:.1f}" for each in medians) + " MiB"
    for name in Vitals._fields[1:]:
        yield ", ".join(str(getattr(each, name)) for each in medians)


def messages(outcome: Outcome) -> Table:
    """Tabulate the outcomes of each kind of message."""
    table = Table("messages", "sent", "arrived", "errors", "lost", "duplicates", "guarantee met")
    for row in outcome.rows:
        numbers = (row.sent, row.arrived, sum(row.errors.values()), row.lost, row.twice)
        table.add_row(row.kind, *(f"{number:,}" for number in numbers), "yes" if row.right else "NO")
    return table


def remarks(outcome: Outcome) -> Iterator[str]:
    """Yield the lines that are printed below the tables."""
    for row in outcome.rows:
        if ends := {**row.errors, **row.wrong}:
            yield f"{row.kind}: " + ", ".join(f"{count} {name}" for name, count in sorted(ends.items()))
    yield from outcome.service_remarks
    yield f"restarts: {outcome.broker_restarts} of the broker, {outcome.agent_restarts} of the failing agent"
    yield (
        f"live messages of all kinds, as counted by the nodes: {outcome.counted_lost} lost, "
        f"{outcome.unconfirmed} more that may not have reached the broker"
    )


def wrong(rows: Sequence[Row]) -> bool:
    """Whether any kind of message violated its delivery guarantee."""
    return not all(row.right for row in rows)
