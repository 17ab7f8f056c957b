"""The texts of steps in the log. Pure."""

from __future__ import annotations

from ..peers import Standing
from ._model import Action, Belief, Record, Trouble


def outcome_of(belief: Belief, now: float) -> str:
    """The outcome of an action that each node takes for itself."""
    if belief.standing is Standing.QUARANTINED:
        return "refused from now on"
    left = f" for {belief.until_s - now:.3g} s" if belief.until_s is not None else ""
    spared = f", spared {belief.shed:.0%}" if belief.shed else ""
    return f"{belief.standing.value}{spared}{left}"


def why(trouble: Trouble, action: Action) -> str:
    """The fault's reason, and the rule's."""
    return "; ".join(part for part in (trouble.reason, action.reason) if part)


def record_of(
    trouble: Trouble, action: Action, rule: str, outcome: str, *, target: str = "", latency_s: float = 0.0
) -> Record:
    """A step about that fault."""
    return Record(
        trouble=trouble,
        action=action.name,
        reason=why(trouble, action),
        rule=rule,
        outcome=outcome,
        target=target,
        latency_s=latency_s,
    )


def nothing(trouble: Trouble, outcome: str) -> Record:
    """A step for a fault without actions."""
    return Record(trouble=trouble, action="none", reason=trouble.reason, rule="", outcome=outcome)
