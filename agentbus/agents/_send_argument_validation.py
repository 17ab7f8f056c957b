"""Validates the arguments of `request`, `stream`, `delegate` and the other methods that send messages."""

from __future__ import annotations

from collections.abc import Iterable
from math import inf, isfinite
from typing import Any, cast

from google.protobuf.message import Message

from .._support._subjects import check_length, check_name
from .._support._validation import check_duration, shown, whole
from ..bidding._award_rules import AwardRule, lowest_bid
from ..errors import (
    AgentBusError,
    ConfigurationError,
    DefinitionError,
    SchemaMismatch,
    SubjectError,
    meant,
)
from ..messaging._encoding._serialization import RequestOptions, full_name, instead, is_message_type
from ..messaging._ports._request_route import RequestRoute
from ..messaging._ports._sending_port import Port
from ._agent import Agent, default_name
from ._behavior_specs import Endpoint

USUAL_S = 1e8
"""A duration below three years is neither infinite nor a time stamp, so it needs no further check."""
_TERMS = ("bid_window_s", "deadline_s", "patience_s", "sample", "team", "value")
"""The arguments of `delegate` that `stream` takes with ``award=``."""
_WORDS = ("award", "budget", "idle_s", "timeout_s", "to")
"""The other keyword arguments of `stream`."""


def route_to(
    port: Port, message: Message, kind: type[Message], to: str | None, hops: int, asking: RequestOptions
) -> RequestRoute[Any]:
    try:
        return port.route_to(message, kind, to, hops, asking)
    except SubjectError, TypeError:
        check_recipient("" if to is None else to, ", and use `gather` or `stream_all` for several")
        raise


def names_of(to: object) -> list[str] | None:
    """Returns the unique agent names in `to`, or None for all agents. Raises `ConfigurationError` or `SubjectError`."""
    if to is None:
        return None
    several = isinstance(to, Iterable) and not isinstance(to, str | bytes | type | Agent)
    names = list(cast("Iterable[str]", to)) if several else [cast("str", to)]
    for name in names:
        check_recipient(name)
    names = list(dict.fromkeys(names))
    if not names:
        raise ConfigurationError("to= has no names. Name agents, or omit it to ask all agents that answer the type.")
    return names


def limits_of(idle_s: float | None, timeout_s: float | None) -> tuple[float, float]:
    """Validates both limits and returns them, with infinity in place of None. Raises `ConfigurationError`."""
    for name, seconds in (("idle_s", idle_s), ("timeout_s", timeout_s)):
        if seconds is None:
            continue
        if not (is_number(seconds) and 0 < seconds < inf):
            raise ConfigurationError(f"{name}={seconds!r}: use a number of seconds above 0, or leave it out")
        check_duration(name, seconds)
    return inf if idle_s is None else idle_s, inf if timeout_s is None else timeout_s


def check_timeout(name: str, seconds: Any) -> None:
    """Raises `ConfigurationError` unless the value is a finite duration."""
    if not (is_number(seconds) and isfinite(seconds)):
        raise ConfigurationError(f"{name}={seconds!r} is not a valid timeout. Use a finite number of seconds.")
    check_duration(name, seconds)


def is_number(given: Any) -> bool:
    """Whether the value can be compared with numbers."""
    try:
        return bool(given < 0) or True
    except TypeError:
        return False


def check_recipient(to: object, several: str = "") -> None:
    """Raises `SubjectError` if `to` is not a string. If `to` is a collection, `several` is added to the message."""
    if isinstance(to, str):
        return
    if isinstance(to, list | tuple | set | frozenset):
        raise SubjectError(f"to={to!r} is not the name of an agent: write one name here{several}")
    kind = to if isinstance(to, type) else type(to)
    if not issubclass(kind, Agent):
        raise SubjectError(f"to={to!r} is not the name of an agent: write the name in quotes")
    given = f"the class {kind.__name__}" if kind is to else f"an instance of {kind.__name__}"
    raise SubjectError(f'to= takes the name of an agent, not {given}: write to="{default_name(kind)}"')


def rule_of(award: object) -> AwardRule:
    """Validates an award rule. Returns `lowest_bid()` for None, and raises `ConfigurationError` for other types."""
    if award is None:
        return lowest_bid()
    if not isinstance(award, AwardRule):
        rules = "lowest_bid(), second_price(), or best(score) or lowest_bids(n) of agentbus.awards"
        raise ConfigurationError(f"award={award!r}: write an award rule: {rules}")
    return award


def sample_size(sample: object) -> int:
    """Validates the size of a sample of bidders. Raises `ConfigurationError`."""
    size = None if isinstance(sample, bool) else whole(sample)
    if size is None or size < 1:
        raise ConfigurationError(
            f"sample={shown(sample)} is not a number of bidders. Use a positive integer, such as sample=8, "
            "or None to ask all bidders."
        )
    return size


def check_team(team: object) -> None:
    """Validates a team name, which also names the team's blackboard agent. Raises `SubjectError` or
    `ConfigurationError`.
    """
    if not isinstance(team, str):
        raise ConfigurationError(f"team={team!r}: use a name")
    if team:
        check_name(check_length(team, "the team's name"), "the team's name")


def check_terms(terms: dict[str, Any], award: AwardRule | None) -> None:
    """Raises `ConfigurationError` if `stream` does not take these arguments."""
    for word in terms:
        if word not in _TERMS:
            use = f": use {', '.join(_WORDS if award is None else _TERMS)}"
            raise DefinitionError(f"stream: unknown argument {word}{meant(word, (*_WORDS, *_TERMS)) or use}")
        if award is None:
            raise ConfigurationError(f"stream: {word}= is only for jobs. Add award=lowest_bid().")


def names_stream(error: AgentBusError) -> bool:
    """Whether an agent refused a request because it streams its reply."""
    return isinstance(error, SchemaMismatch) and error.needs_stream


def pair_of(what: object, reply: object, verb: str = "request") -> tuple[Message, type[Message]]:
    """Returns the request and the reply type from the first two arguments of the method `verb`. Raises
    `DefinitionError`.
    """
    if isinstance(what, Endpoint):
        endpoint = cast("Endpoint[Message, Message]", what)
        if not isinstance(reply, endpoint.request):
            given = "nothing" if reply is None else type(reply).__name__
            raise DefinitionError(
                f"{endpoint.name} takes {full_name(endpoint.request)}, not {given}: "
                f"write {verb}({endpoint.name}, {endpoint.request.__name__}(...))"
            )
        return reply, endpoint.reply
    if isinstance(what, Message) and is_message_type(reply):
        return what, cast("type[Message]", reply)
    if isinstance(what, str | bytes | int | float):
        raise DefinitionError(f"{what!r} is not a protobuf message: {instead(what)}")
    if isinstance(what, Message) and reply is None:
        name = type(what).__name__
        raise DefinitionError(f"{verb}: the type of the answer is missing. Write {verb}({name}(...), ReplyType)")
    raise DefinitionError(
        f"{verb} takes (message, ReplyType) or (Agent.method, message), "
        f"not ({type(what).__name__}, {getattr(reply, '__name__', type(reply).__name__)})"
    )
