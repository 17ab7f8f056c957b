"""Checks the agents that a program passes to a node. Errors say what to write instead. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import cast

from ..agents._agent import Agent
from ..errors import ConfigurationError, DefinitionError


def check_agent(given: object, call: str, *, alone: bool = False) -> None:
    """Raises `DefinitionError` unless the value is an agent.

    Args:
        given: the value.
        call: how it is passed, ``run(...)`` say: the dots stand for the agents.
        alone: only one can be passed there.
    """
    if isinstance(given, Agent):
        return
    if isinstance(given, type):
        cause = f"{given.__name__} is a class, not an agent"
        if not issubclass(given, Agent):
            raise DefinitionError(f"{cause}, and does not inherit from Agent: write `class {given.__name__}(Agent)`")
    elif isinstance(given, str) and "://" in given:
        cause = "a URL is not an agent, and is passed as url="
    else:
        cause = f"a value of type {type(given).__name__} is not an agent"
    agents = _written(given) or ["MyAgent()"]
    raise DefinitionError(f"{cause}: write {call.replace('...', agents[0] if alone else ', '.join(agents))}")


def check_agents(given: object) -> None:
    """Raises `DefinitionError` unless the value is a sequence of agents or a mapping from name to agent. The agents of
    an iterator are checked when the node adds them."""
    if isinstance(given, Mapping):
        for name, agent in cast("Mapping[object, object]", given).items():
            check_agent(agent, f"agents={{{name if isinstance(name, str) else 'name'!r}: ...}}", alone=True)
    elif isinstance(given, Agent):
        raise DefinitionError(f"agents= takes a list: write agents=[{_written(given)[0]}]")
    elif isinstance(given, str) or not isinstance(given, Iterable):
        check_agent(given, "agents=[...]")
    elif isinstance(given, Sequence):
        for agent in cast("Sequence[object]", given):
            check_agent(agent, "agents=[...]")


def check_url(given: object) -> None:
    """Raises `ConfigurationError` unless the value is a URL. Most often it is an agent."""
    if given is None or isinstance(given, str):
        return
    if agents := _written(given):
        raise DefinitionError(f"Node takes a URL first: write Node(agents=[{', '.join(agents)}])")
    raise ConfigurationError(f"url={given!r} is not a text: write 'nats://localhost:4222', say")


def _written(given: object) -> list[str]:
    """The agents in the given value, as a program would write them."""
    if isinstance(given, Mapping):
        given = list(cast("Mapping[object, object]", given).values())
    if isinstance(given, list | tuple | set | frozenset):
        return [name for each in cast("Iterable[object]", given) for name in _written(each)]
    kind = given if isinstance(given, type) else type(given)
    return [f"{kind.__name__}()"] if issubclass(kind, Agent) else []
