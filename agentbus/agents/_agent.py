"""An agent: its arguments, its behaviors, how it is supervised. No I/O: a node hosts it.

The class and the arguments it was first made with are kept, so that a restart can make a new instance.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, ClassVar, Self

from ..errors import AgentNotFound, DefinitionError
from ._behavior_specs import Behaviors, PolicySpec
from ._bidding_policies import PolicyState
from ._registration import bring, specs_of, unwrap
from ._supervision import Supervision

_WORD = re.compile(r"(?<=[a-z0-9])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")


class Agent:
    """The base of all agents. Has no ``__init__``: there is no ``super().__init__()`` to forget.

    Attributes:
        behaviors: what the class does, collected from its decorators.
        supervision: what happens when a behavior fails; override it in the class.
        version: semantic version, shown by `agentbus ps` and discovery.
        work_limit: how many functions of `Context.work` run at once; the next one waits.
        description: shown there, too; by default the first line of the class's docstring.
        named_after_node: whether an agent that is given no name takes its node's, not its class's.
    """

    behaviors: ClassVar[Behaviors] = Behaviors()
    supervision: ClassVar[Supervision] = Supervision(on_failure="resume")
    work_limit: ClassVar[int] = 1
    version: ClassVar[str] = "0.1.0"
    description: ClassVar[str] = ""
    named_after_node: ClassVar[bool] = False

    if not TYPE_CHECKING:

        def __new__(cls, *args: object, **kwargs: object) -> Self:
            self = object.__new__(cls)
            object.__setattr__(self, "__made_of__", (args, kwargs))  # also for frozen dataclasses
            return self

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        if not isinstance(vars(cls).get("behaviors", cls.behaviors), Behaviors):
            raise DefinitionError(f"{cls.__qualname__}.behaviors: that is what its decorators say: take another name")
        unwrap(cls)
        bring(cls, Agent)
        cls.behaviors = specs_of(cls)
        if "description" not in vars(cls):
            cls.description = (cls.__doc__ or "").strip().partition("\n")[0]

    def policy(self, name: str) -> PolicyState:
        """The state of one of this agent's policies, by the method's name. Its weight may be changed while the agent
        runs.

        Raises:
            AgentNotFound: no method of that name has a policy.
        """
        return policy_of(self, name)


def default_name(kind: type[Agent]) -> str:
    """The name an agent gets unless it is given one: its class's in kebab case, ``http-probe`` for ``HTTPProbe``."""
    return in_kebab_case(kind.__name__)


def in_kebab_case(name: str) -> str:
    """``http-probe`` for ``HTTPProbe`` and ``http_probe``."""
    return _WORD.sub("-", name).replace("_", "-").strip("-").lower()


def policy_of(agent: Agent, name: str) -> PolicyState:
    """The state of one of the agent's policies. Raises `AgentNotFound`."""
    states: dict[str, PolicyState] = vars(agent).setdefault("__policies__", {})
    state = states.get(name)
    if state is None:
        spec = next((spec for spec in type(agent).behaviors.rpc if spec.name == name), None)
        if not isinstance(spec, PolicySpec):
            raise AgentNotFound(f"{type(agent).__name__} has no policy {name!r}: mark the method @cooperative, say")
        state = states[name] = PolicyState(spec)
    return state


def again(agent: Agent) -> Agent:
    """A fresh instance of the agent's class, made of the arguments it was first made of: for another process."""
    fresh = _fresh(agent)
    vars(agent)["__followed_by__"] = fresh
    return fresh


def present(agent: Agent) -> Agent:
    """The current instance of this agent: itself, or the one that replaced it."""
    now = agent
    while (fresh := vars(now).get("__followed_by__")) is not None:
        now = fresh
    if now is not agent:
        vars(agent)["__followed_by__"] = now  # the instances between can be collected
    return now


def renew(agent: Agent) -> None:
    """Gives the agent the state of a fresh instance. It stays the same object, so other references to it see
    the new state, and the old one can be collected."""
    fresh = _fresh(agent)
    for name in {name for base in type(agent).__mro__ for name in _slots(base)}:
        if hasattr(fresh, name):
            object.__setattr__(agent, name, getattr(fresh, name))
        elif hasattr(agent, name):
            object.__delattr__(agent, name)
    # One and the same: the constructor may have handed on methods of `fresh`.
    object.__setattr__(agent, "__dict__", vars(fresh))


def _fresh(agent: Agent) -> Agent:
    args, kwargs = vars(agent)["__made_of__"]
    fresh = type(agent)(*args, **kwargs)
    vars(fresh)["__policies__"] = vars(agent).setdefault("__policies__", {})  # its settings outlive a restart
    return fresh


def _slots(kind: type) -> tuple[str, ...]:
    slots: str | tuple[str, ...] = vars(kind).get("__slots__", ())
    return (slots,) if isinstance(slots, str) else tuple(slots)


def is_hosted(agent: Agent) -> bool:
    """Whether a node hosts this very instance."""
    return bool(vars(agent).get("__hosted__"))


def mark_hosted(agent: Agent, hosted: bool) -> None:
    """Says whether a node hosts this very instance."""
    vars(agent)["__hosted__"] = hosted
