"""Builds, validates and matches NATS subjects.

A subject consists of tokens joined by dots. A token is any string without whitespace, control characters, ``.``, ``*``
and ``>``. In a pattern, ``*`` matches one token, and a final ``>`` matches one or more. The names of realms, agents and
nodes match ``[A-Za-z0-9_-]+``. A message type appears as its full protobuf name with each ``.`` replaced by ``-``,
which protobuf names never contain.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from contextvars import ContextVar
from functools import lru_cache
from itertools import zip_longest

from ..errors import SubjectError

DEFAULT_REALM = "default"
"""The realm that is used if none is given."""
ALL = ">"
"""The pattern that matches all topics, and also messages without a topic."""

_NAME = re.compile(r"[A-Za-z0-9_-]+", re.ASCII)
_WORKER = re.compile(r"(.+)--worker([1-9][0-9]{0,3})", re.ASCII)
_TOKEN = re.compile(r"[^\s.*>\x00-\x1f\x7f\ud800-\udfff]+")

_SENT = re.compile(r"[^ \t\r\n\x00.\ud800-\udfff]+")

LONGEST = 1024
"""The maximum length of a subject or topic in bytes. It is well below the server's line limit of 4,096 bytes."""


def check_text(given: object, what: str) -> None:
    """Raise `SubjectError` unless the value is a string."""
    if not isinstance(given, str):
        is_number = isinstance(given, int | float) and not isinstance(given, bool)
        instead = f"write {str(given)!r}" if is_number else "write a string in quotes"
        raise SubjectError(f"{what} {given!r} is not a string. Instead, {instead}.")


@lru_cache(maxsize=4096)
def check_name(name: str, what: str = "name") -> str:
    """Return the name, or raise `SubjectError` if it does not match ``[A-Za-z0-9_-]+``."""
    check_text(name, what)
    if not _NAME.fullmatch(name):
        raise SubjectError(f"{what} {name!r} is not allowed: use letters, digits, '-' and '_' only")
    return name


def worker_name(node: str, number: int) -> str:
    """Return the node name of one worker process of `node`. Workers count from 1, and 0 stands for `node` itself."""
    return f"{node}--worker{number}" if number > 0 else node


def worker_number(name: str) -> int:
    """Return the number in a worker's node name, or 0 for the name of any other node."""
    found = _WORKER.fullmatch(name)
    return int(found[2]) if found else 0


def node_of(name: str) -> str:
    """Return a node name without the number of a worker. All workers of a node share this name."""
    return name.rpartition("--worker")[0] if "--worker" in name and worker_number(name) else name


def check_length(subject: str, what: str = "subject") -> str:
    """Return the subject, or raise `SubjectError` if it is longer than `LONGEST` bytes."""
    if len(subject.encode("utf-8", "replace")) > LONGEST:
        raise SubjectError(
            f"{what} {subject[:40]!r}... is longer than {LONGEST} bytes. Put long values in the message instead."
        )
    return subject


@lru_cache(maxsize=256)  # thousands of agents subscribe to the same few patterns
def check_subject(subject: str, *, pattern: bool = False, what: str = "subject") -> str:
    """Return the subject, or raise a `SubjectError` that names the invalid token. Wildcards require `pattern`."""
    check_text(subject, what)
    check_length(subject, what)
    tokens = subject.split(".")
    last = len(tokens) - 1
    for index, token in enumerate(tokens):
        if _TOKEN.fullmatch(token):
            continue
        if pattern and (token == "*" or (token == ALL and index == last)):
            continue
        if token == "":
            raise SubjectError(f"{what} {subject!r} has an empty token: write tokens joined by single dots")
        if token in ("*", ALL):
            why = "'>' may only come last" if pattern else "wildcards are allowed only in subscriptions"
            raise SubjectError(f"{what} {subject!r}: {why}")
        if not token.isprintable() and any("\ud800" <= character <= "\udfff" for character in token):
            raise SubjectError(
                f"{what} {subject!r} cannot be encoded in UTF-8, because it contains half a surrogate pair"
            )
        raise SubjectError(
            f"{what} {subject!r}: token {token!r} contains whitespace or one of '.*>'. Replace that character, for "
            "example with '-'."
        )
    return subject


@lru_cache(maxsize=4096)
def check_sent(subject: str) -> str:
    """Return the subject if a server accepts messages for it, or raise `SubjectError`.

    This check is looser than `check_subject`, because replies and dead letters go to subjects that plain NATS clients
    choose, such as ``a*b``.
    """
    if not all(_SENT.fullmatch(token) and token not in ("*", ALL) for token in subject.split(".")):
        check_subject(subject)
    return check_length(subject)


def check_topic(topic: str, *, pattern: bool = False) -> str:
    """Return the topic, which may be empty, or raise `SubjectError`."""
    try:
        return topic and check_subject(topic, pattern=pattern, what="topic")
    except TypeError:  # not hashable, such as a list of topics
        check_text(topic, "topic")
        raise


def expand_topic(topic: str, *, node: str, agent: str) -> str:
    """Replace the tokens ``{node}`` and ``{agent}`` in a topic with the given names."""
    if "{" not in topic:
        return topic
    names = {"{node}": node, "{agent}": agent}
    return ".".join(names.get(token, token) for token in topic.split("."))


def matches(pattern: str, subject: str) -> bool:
    """Whether a subscription to `pattern` receives messages on `subject`."""
    wanted = pattern.split(".")
    tokens = subject.split(".")
    for index, want in enumerate(wanted):
        if want == ALL:
            return len(tokens) > index
        if index >= len(tokens) or (want != "*" and want != tokens[index]):
            return False
    return len(tokens) == len(wanted)


def overlap(one: str, other: str) -> bool:
    """Whether there are subjects that both patterns match."""
    for mine, its in zip_longest(one.split("."), other.split(".")):
        if mine is None or its is None:
            return False
        if ALL in (mine, its):
            return True
        if mine != its and "*" not in (mine, its):
            return False
    return True


def common_patterns(ones: Iterable[str], others: Collection[str]) -> list[str]:
    """Return the patterns of the subjects that both groups of patterns match."""
    return [_intersection(one, other) for one in ones for other in others if overlap(one, other)]


def _intersection(one: str, other: str) -> str:
    first, _, rest = one.partition(".")
    other_first, _, other_rest = other.partition(".")
    if ALL in (first, other_first):
        return other if first == ALL else one
    token = other_first if first == "*" else first
    return f"{token}.{_intersection(rest, other_rest)}" if rest else token


def type_token(type_name: str) -> str:
    """Convert a type name to a subject token, such as ``agentbus.wire.v1.Frame`` to ``agentbus-wire-v1-Frame``."""
    return type_name.replace(".", "-")


def type_name(token: str) -> str:
    """The inverse of `type_token`."""
    return token.replace("-", ".")


COMMAND_OPTIONS = ContextVar("command_options", default="")
"""The text that `Subjects.command` appends. `agentbus doctor` sets it, so that its remedies reach the same broker."""


class Subjects:
    """Builds the subjects of one realm.

    Args:
        realm: The name of the realm, which is the namespace that no message leaves.

    Raises:
        SubjectError: The realm's name is invalid.
    """

    __slots__ = ("realm",)

    def __init__(self, realm: str) -> None:
        self.realm = check_name(realm, "realm")

    def command(self, words: str) -> str:
        """Return an ``agentbus`` command line for this realm, to be shown in errors and logs."""
        realm = "" if self.realm == DEFAULT_REALM else f" --realm {self.realm}"
        return f"agentbus {words}{realm}{COMMAND_OPTIONS.get()}"

    def event(self, type_name: str, topic: str = "") -> str:
        """Return the subject of a live event."""
        return self._with_topic("ev", type_name, topic)

    def events(self, type_name: str, topic: str = ALL) -> tuple[str, ...]:
        """Return the patterns that match live events of a topic pattern. `ALL` includes events without a topic."""
        return self._patterns("ev", type_name, topic)

    def durable(self, type_name: str, topic: str = "") -> str:
        """Return the subject of a durable event."""
        return self._with_topic("log", type_name, topic)

    def durables(self, type_name: str, topic: str = ALL) -> tuple[str, ...]:
        """Return the patterns that match durable events of a topic pattern."""
        return self._patterns("log", type_name, topic)

    def dead(self, subject: str) -> str:
        """Return the dead letter subject for a durable event on `subject`."""
        prefix = f"{self.realm}.log."
        return f"{self.realm}.dead.{subject.removeprefix(prefix)}"

    def agent(self, name: str, type_name: str) -> str:
        """Return the subject of a message to one named agent."""
        return check_length(f"{self.realm}.to.{check_name(name, 'agent')}.{type_token(type_name)}")

    def to_agent(self, name: str) -> str:
        """Return the pattern that matches all messages to one agent."""
        return f"{self.realm}.to.{check_name(name, 'agent')}.*"

    def any(self, type_name: str) -> str:
        """Return the subject of a request to any one agent that handles this type."""
        return f"{self.realm}.any.{type_token(type_name)}"

    def standby(self, type_name: str) -> str:
        """Return the subject of the query for a standby of any agent that handles this type."""
        return f"{self.any(type_name)}--standby"

    def all(self, type_name: str) -> str:
        """Return the subject of a request to all agents that handle this type."""
        return f"{self.realm}.all.{type_token(type_name)}"

    def call(self, type_name: str) -> str:
        """Return the subject of calls for proposals for jobs of this type."""
        return f"{self.realm}.call.{type_token(type_name)}"

    def closed(self, type_name: str) -> str:
        """Return the subject on which bidders receive the outcomes of jobs of this type."""
        return f"{self.realm}.closed.{type_token(type_name)}"

    def why(self) -> str:
        """Return the subject on which all nodes answer queries about their agents' decisions on a job."""
        return f"{self.realm}.why"

    def journal(self, key: str) -> str:
        """Return the subject on which the writer of a turn's journal announces new values. `key` is its prefix."""
        return f"{self.realm}.journal.{key}"

    def inbox(self, node: str) -> str:
        """Return the pattern that matches the replies to a node."""
        return f"{self.realm}.in.{node}.*"

    def is_inbox(self, subject: str) -> bool:
        """Whether the subject belongs to the inbox of any node."""
        return subject.startswith(f"{self.realm}.in.")

    def topic(self, subject: str) -> str:
        """Return the topic of an event's subject, or an empty string if it has none."""
        parts = subject.split(".", 3)
        return parts[3] if len(parts) == 4 and parts[1] in ("ev", "log", "dead") else ""

    def _with_topic(self, kind: str, type_name: str, topic: str) -> str:
        root = f"{self.realm}.{kind}.{type_token(type_name)}"
        return check_length(f"{root}.{check_topic(topic)}") if topic else root

    def _patterns(self, kind: str, type_name: str, topic: str) -> tuple[str, ...]:
        root = f"{self.realm}.{kind}.{type_token(type_name)}"
        check_topic(topic, pattern=True)
        if topic == ALL:
            return (root, f"{root}.>")
        return (f"{root}.{topic}" if topic else root,)
