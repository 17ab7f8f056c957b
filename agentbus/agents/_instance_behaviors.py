"""Gives one agent behaviors that its class lacks, for ``priced(...)(agent)`` and ``Hosted(durable=True)``.

Behaviors are declared in class bodies, so the additional behaviors are declared in a subclass, which we call the
agent's definition. The agent keeps its own class, and receives the subclass's behaviors as bound methods. Code that
lists the behaviors of an agent must therefore use ``definition_of(agent)`` instead of ``type(agent)``.
"""

from __future__ import annotations

from ._behavior_collection import MARK, Rpc


def definition_of[A](agent: A) -> type[A]:
    """Return the class that declares the agent's behaviors, which is usually the agent's own class."""
    return vars(agent).get("__definition__", type(agent))


def set_definition[A](agent: A, definition: type[A]) -> None:
    """Give the agent the behaviors of `definition`, which is a subclass of the agent's class."""
    if definition is type(agent):
        return
    vars(agent).update(__definition__=definition, behaviors=vars(definition)["behaviors"])
    for base in reversed(definition.__mro__[: definition.__mro__.index(type(agent))]):
        for name, member in vars(base).items():
            if hasattr(member, MARK) or isinstance(member, Rpc):
                vars(agent)[name] = member.__get__(agent, definition)
