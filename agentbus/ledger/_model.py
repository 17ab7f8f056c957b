"""The records of an audit log: frozen values."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum


class Kind(StrEnum):
    """The kind of event."""

    SENT = "sent"
    RECEIVED = "received"
    DECIDED = "decided"
    DONE = "done"
    LOST = "lost"
    """Records were lost, because too many waited."""


class Keep(StrEnum):
    """How much of a payload a record holds."""

    WHOLE = "whole"
    """Its bytes."""
    DIGEST = "digest"
    """Its SHA-256. Anybody who can guess the payload can confirm the guess."""
    FACTS = "facts"
    """Agent, time, subject and type, and of the payload only its size."""
    NOTHING = "nothing"
    """No record."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """A record of one event.

    Attributes:
        at_us: microseconds since 1970, by the writer's clock.
        kind: the kind of event.
        agent: the agent in question.
        node: its node.
        peer: the other side of an exchange; empty if it is not known.
        subject: the message's subject, or the subject of a decision.
        type: the payload's full protobuf name, or another name if it is no message.
        message_id: ``sender:epoch:sequence``.
        size: the payload's bytes, counted.
        digest: SHA-256 of the payload; empty where a rule keeps it out.
        payload: its bytes, if a rule keeps them.
        outcome: the name of an error's type; empty for success.
        cause: the id of the message whose handler sent this one; of an answer, that of the request. It lacks the
            sender's name, ``:epoch:sequence``, if the request was not recorded. Empty for a first message, and in
            records of earlier versions.
        first: the id of the first message of the chain, if there is a cause and it is known.
    """

    at_us: int
    kind: Kind
    agent: str
    node: str = ""
    peer: str = ""
    subject: str = ""
    type: str = ""
    message_id: str = ""
    size: int = 0
    digest: bytes = b""
    payload: bytes = b""
    outcome: str = ""
    cause: str = ""
    first: str = ""
