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
    """What each process needs: medians of the second, third and last quarter."""
    table = Table("process", *Vitals._fields, "grows", title="after the warm-up, in the middle, at the end")
    for number, samples in (*enumerate(outcome.vitals), *sorted(outcome.service_vitals.items())):
        medians = quarters(samples)
        verdict = ", ".join(grown(medians)) or "no" if plan.tells_growth else "too short to tell"
        table.add_row(str(number), *_columns(medians), verdict)
    return table


def _columns(medians: Sequence[Vitals]) -> Iterator[str]:
    yield ", ".join(f"{each.memory / MIB:.1f}" for each in medians) + " MiB"
    for name in Vitals._fields[1:]:
        yield ", ".join(str(getattr(each, name)) for each in medians)


def messages(outcome: Outcome) -> Table:
    """What became of the messages of each kind."""
    table = Table("messages", "sent", "arrived", "errors", "lost", "twice", "as promised")
    for row in outcome.rows:
        numbers = (row.sent, row.arrived, sum(row.errors.values()), row.lost, row.twice)
        table.add_row(row.kind, *(f"{number:,}" for number in numbers), "yes" if row.right else "NO")
    return table


def remarks(outcome: Outcome) -> Iterator[str]:
    """What belongs to the tables, in lines."""
    for row in outcome.rows:
        if ends := {**row.errors, **row.wrong}:
            yield f"{row.kind}: " + ", ".join(f"{count} {name}" for name, count in sorted(ends.items()))
    yield from outcome.service_remarks
    yield f"restarts: {outcome.broker_restarts} of the broker, {outcome.agent_restarts} of the failing agent"
    yield (
        f"live messages of all kinds, as the nodes count them: {outcome.counted_lost} lost, "
        f"{outcome.unconfirmed} more that may not have reached the broker"
    )


def wrong(rows: Sequence[Row]) -> bool:
    """Whether a kind of message did not keep what it promises."""
    return not all(row.right for row in rows)
