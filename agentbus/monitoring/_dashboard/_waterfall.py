"""Read the steps of a turn, from its entry in the history or from the agent that still runs it."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, cast

from ..._inspection._queries import CommandConnection
from ..._model_and_tool_metrics import MAX_STEPS
from ._network import ANSWER_S

KINDS = ("model", "tool", "approval")


async def ask_for_steps(link: CommandConnection, agent: str, turn: str) -> Mapping[str, Any]:
    """Return the details of a running turn. They are empty if the turn has ended."""
    for reply in await link.collect(f"$SRV.STATS.{agent}", turn.encode(), timeout_s=ANSWER_S):
        with suppress(ValueError, RecursionError):
            match json.loads(reply):
                case {"data": {"steps": _} as details}:
                    return cast("Mapping[str, Any]", details)
                case _:
                    pass
    return {}


def waterfall(details: Mapping[str, Any]) -> dict[str, Any]:
    """Return the valid steps in the order of their start. `steps` is None if the details have no steps."""
    rows, count = details.get("steps"), details.get("step_count")
    if not isinstance(rows, list):
        return {"steps": None}
    steps: list[dict[str, Any]] = []
    for row in cast("list[Any]", rows)[-MAX_STEPS:]:
        match row:
            case [str(kind), str(name), start_s, end_s, str(error), int(tokens), *_] if kind in KINDS:
                times = {"start_s": _seconds(start_s), "end_s": None if end_s is None else _seconds(end_s)}
                steps.append({"kind": kind, "name": name[:100], "error": error[:100], "tokens": tokens, **times})
            case _:
                pass
    return {
        "steps": sorted(steps, key=lambda step: step["start_s"]),
        "omitted": max(0, count - len(steps)) if isinstance(count, int) else 0,
        "duration_s": _seconds(details.get("duration_s")),
    }


def _seconds(value: object) -> float:
    return value if isinstance(value, int | float) and 0 <= value < 1e9 else 0.0
