"""Healing policies, whose rules map each kind of fault to actions.

A rule is a method of a `Policy` that is marked with `@on_fault`. It receives the fault and the node's knowledge, and
returns actions. A rule must be fast, and must not use I/O, the clock or random numbers. Every node runs the rule
itself, so equal knowledge must produce equal plans.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable
from typing import Any, ClassVar, cast

from .._support._validation import signature_of
from ..errors import ConfigurationError, DefinitionError
from ..faults import ERRING, FAILED, FALSE_ACCUSER, LYING, OVERLOADED, SILENT, SLOW
from ._config import HealingConfig
from ._fault_knowledge import Known
from ._model import Action, Probation, Quarantine, Rehost, Restart, Shed, Trouble

_MARK = "__agentbus_on_fault__"
ANY = "*"
"""The fault kind of a fallback rule, which handles faults that no other rule covers."""
MAX_ACTIONS = 16
"""The maximum number of actions that one rule may return."""

type Rule[P: Policy] = Callable[[P, Trouble, Known], Iterable[Action]]


def on_fault[P: Policy](*kinds: str) -> Callable[[Rule[P]], Rule[P]]:
    """Mark a method of a `Policy` subclass as the rule for the given kinds of fault.

    The method takes a `Trouble` and a `Known`, and returns the actions in order. Every node runs it, so it must be
    quick, and must not use I/O, the clock or random numbers. Exceptions are logged, and healing continues.

    Args:
        kinds: the kinds of fault, from `agentbus.faults` or your own. ``"*"`` matches faults that no other rule covers.

    Raises:
        DefinitionError: the rule is invalid.
    """
    for kind in cast("tuple[object, ...]", kinds):
        if not isinstance(kind, str) or not kind.strip():
            raise DefinitionError(f"@on_fault({kind!r}): not a kind of fault. Write, for example, @on_fault('lying')")
    if not kinds:
        raise DefinitionError("@on_fault() names no kind of fault. Write, for example, @on_fault('lying')")

    def mark(function: Rule[P]) -> Rule[P]:
        _check_rule(function)
        setattr(function, _MARK, kinds)
        return function

    return mark


def _check_rule(function: Any) -> None:
    name = getattr(function, "__qualname__", repr(function))
    write = "write `def name(self, fault, known) -> list[Action]`"
    if not inspect.isfunction(function):
        raise DefinitionError(f"@on_fault at {name}: not a function: {write}")
    if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
        raise DefinitionError(
            f"@on_fault at {name}: a rule must not be async, because only the effector does I/O; {write}"
        )
    try:
        signature_of(function).bind(None, None, None)
    except TypeError:
        raise DefinitionError(
            f"@on_fault at {name}: takes ({', '.join(signature_of(function).parameters)}): {write}"
        ) from None
    if hasattr(function, _MARK):
        raise DefinitionError(f"@on_fault at {name}: the method is marked twice. Write @on_fault('one', 'other')")


class Policy:
    """The default rules for faults. To change them, subclass `Policy` and mark methods with `@on_fault`.

    A rule in a subclass replaces the inherited rules for the same kinds of fault.

    See docs/guides/healing-rules.md#write-your-own-rules. With ``healing=True``, "slow" and "overloaded" never cause a
    restart, because long jobs and popular agents look the same.

    A node that is often late is alternately declared failed and alive, but restarts only if you write a rule for
    "failed". This class is unrelated to the bidding policies.

    Attributes:
        rules: maps each kind of fault to its method's name.
    """

    rules: ClassVar[dict[str, str]] = {}

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        cls.rules = _rules_of(cls)

    def plan(self, fault: Trouble, known: Known) -> list[tuple[str, Action]]:
        """Return a fault's actions in order, if a rule matches, as pairs of the rule's name and the action.

        Raises:
            DefinitionError: the rule returned something other than actions.
        """
        name = self.rules.get(fault.kind) or self.rules.get(ANY)
        if name is None:
            return []
        planned = getattr(self, name)(fault, known)
        rule = f"{type(self).__name__}.{name}"
        if isinstance(planned, str) or not isinstance(planned, Iterable):
            raise DefinitionError(f"{rule} returned {planned!r}: return a list of actions, such as [Quarantine()]")
        actions = list(cast("Iterable[object]", planned))
        if len(actions) > MAX_ACTIONS:
            raise DefinitionError(f"{rule} returned {len(actions)} actions, but {MAX_ACTIONS} at most are allowed")
        for action in actions:
            if not isinstance(action, Action):
                raise DefinitionError(
                    f"{rule} returned {action!r} among its actions. Return only actions, such as Quarantine()"
                )
        return [(rule, action) for action in cast("list[Action]", actions)]

    # -- the default rules -----------------------------------------------------------------------------------------

    @on_fault(FAILED)
    def failed(self, fault: Trouble, known: Known) -> Iterable[Action]:
        """Move a dead node's work to another node at once. A dead node needs no quarantine."""
        return [Rehost()]

    @on_fault(LYING)
    def lying(self, fault: Trouble, known: Known) -> Iterable[Action]:
        """Quarantine a lying agent, move its work to another node, and restart it."""
        return [Quarantine(), Rehost(), Restart()]

    @on_fault(FALSE_ACCUSER)
    def false_accuser(self, fault: Trouble, known: Known) -> Iterable[Action]:
        """Quarantine an agent that has made false accusations, so that its votes do not count, and restart it."""
        return [Quarantine(), Restart()]

    @on_fault(SLOW, OVERLOADED)
    def slow(self, fault: Trouble, known: Known) -> Iterable[Action]:
        """Give the agent less work, and restart it if the fault keeps recurring and `restart_slow` is set."""
        spared = [Shed(), Probation()]
        restarts = known.config.restart_slow and _escalates(fault, known)
        return [*spared, Restart(reason=_again(fault, known))] if restarts else spared

    @on_fault(ERRING, SILENT)
    def erring(self, fault: Trouble, known: Known) -> Iterable[Action]:
        """Put the agent on probation, and restart it if the fault keeps recurring."""
        doubted = [Probation()]
        return [*doubted, Restart(reason=_again(fault, known))] if _escalates(fault, known) else doubted


def check_policy(given: object, owner: str) -> None:
    """Raise `ConfigurationError` unless the value is None or can plan actions."""
    if given is None or (hasattr(given, "plan") and not isinstance(given, type)):
        return
    if isinstance(given, HealingConfig):
        remedy = "Pass the settings as Healer(config=...)"
    else:
        remedy = f"Pass an instance, such as {given.__name__ if isinstance(given, type) else 'Policy'}()"
    kind = "class" if isinstance(given, type) else type(given).__name__
    raise ConfigurationError(f"{owner}: the policy must be a Policy, but it is a {kind}. {remedy}.")


def _escalates(fault: Trouble, known: Known) -> bool:
    return known.count(fault.kind) >= known.config.escalate_after


def _again(fault: Trouble, known: Known) -> str:
    return f"{known.count(fault.kind)} times within {known.config.window_s:g} s"


def _rules_of(cls: type[Policy]) -> dict[str, str]:
    rules: dict[str, str] = {}
    for base in reversed(cls.__mro__):
        here: dict[str, str] = {}
        for name, member in vars(base).items():
            if hasattr(getattr(member, "__func__", member), _MARK) and isinstance(member, staticmethod | classmethod):
                raise DefinitionError(
                    f"{base.__qualname__}.{name}: a rule must be a plain method. Write `def {name}(self, ...)`"
                )
            for kind in getattr(member, _MARK, ()):
                if here.setdefault(kind, name) != name:
                    raise DefinitionError(
                        f"{base.__qualname__}: both {here[kind]!r} and {name!r} are rules for {kind!r}: keep one"
                    )
        rules.update(here)
    return rules


Policy.rules = _rules_of(Policy)
