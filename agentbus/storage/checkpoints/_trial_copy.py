"""Copies an agent for a dry run, because a conversion may build its result in the agent's attributes."""

from __future__ import annotations

import pickle
from copy import deepcopy

from ...agents._agent import Agent


def trial_copy(agent: Agent) -> tuple[Agent, set[str]]:
    """Return a copy that shares no attribute with the agent, and the names of the attributes that it lacks.

    The constructor is not called again, because it may open resources, and would share its arguments.
    """
    copy = object.__new__(type(agent))
    copied: dict[int, object] = {id(agent): copy}
    missing: set[str] = set()
    for name, value in vars(agent).items():
        if name.startswith("__"):  # agentbus's own
            continue
        try:
            pickle.dumps(value)  # This fails for locks and connections without leaving half-built copies of them.
            vars(copy)[name] = deepcopy(value, copied)
        except Exception:
            missing.add(name)
    return copy, missing
