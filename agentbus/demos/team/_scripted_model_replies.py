"""The scripted replies of the demo's own model server, which is used when no real model is configured."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

from ._agents import ANNOUNCE, REPORT, SPLIT

TASK = "Plan a Saturday at the sea for the twelve of us."

ROUTE = "Find out how twelve people get to the sea on Saturday morning."
LUNCH = "Order lunch on the beach for twelve people, for Saturday at one."
LETTER = "Write the invitation to the Saturday at the sea."
REFUSED = "Nothing was ordered"

_PLAN = (("research", ROUTE), ("order", LUNCH), ("write", LETTER))


def script(messages: list[dict[str, Any]], tools: list[dict[str, Any]]) -> Iterator[object]:
    """Yield the reply of the planner's model or of a worker's model."""
    asked = next(str(message["content"]) for message in reversed(messages) if message["role"] == "user")
    result = str(messages[-1]["content"]) if messages[-1]["role"] == "tool" else ""
    if asked.startswith(ANNOUNCE):
        yield "We need a way there, a lunch and an invitation."
    elif asked == SPLIT:
        yield json.dumps(dict(_PLAN))
    elif asked.startswith(REPORT) and REFUSED in asked:
        yield "The way and the invitation are ready: see you on Saturday, with sandwiches!"
    elif asked.startswith(REPORT):
        yield "The way, the lunch and the invitation are ready: see you on Saturday!"
    elif asked == ROUTE:
        yield from _route(result)
    elif asked == LUNCH:
        yield from _lunch(result)
    else:
        yield (
            "Dear all, on Saturday we go to the sea! Bring a towel, a hat and something to read. We swim before lunch,"
            " and whoever wants to can build the largest sandcastle of the year. There will be a prize."
        )


def _route(result: str) -> Iterator[object]:
    if not result:
        yield "I ask the station. "
        yield {"name": "departures", "arguments": {"to": "the sea"}}
    elif "8:05" in result:
        yield (
            "Take the train at 8:05. It needs 55 minutes, so you are on the beach by nine. Tickets are 12 euros each,"
            " 144 for all of you. If somebody oversleeps, the next train leaves at 9:35."
        )
    else:
        yield "The station does not answer. Go by bicycle: it is 40 kilometres, always along the river."


def _lunch(result: str) -> Iterator[object]:
    if not result:
        yield "The beach café has fish and salad for 15 euros each. "
        yield {"name": "order", "arguments": {"item": "lunch for twelve", "cents": 18_000}}
    elif result.startswith("ordered"):
        yield "Lunch is ordered: fish and salad for twelve at one o'clock, on the terrace. It costs 180 euros."
    else:
        yield f"{REFUSED}, as you did not agree. Everybody brings sandwiches, and I bring the lemonade."
