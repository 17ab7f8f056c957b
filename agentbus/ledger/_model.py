"""The records of an audit log: frozen values."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from ..errors import ConfigurationError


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


@dataclass(frozen=True, slots=True, kw_only=True)
class LedgerConfig:
    """Settings of a `Ledger`.

    Attributes:
        queue: records that may wait to be written. Further ones are lost; they are counted, and the count is logged.
        batch: records that are written together. The event loop encodes and hashes them in one go, about 10 us each.
        whole: bytes above which only a payload's digest is stored.
        quorum: cosignatures that make a checkpoint count as witnessed; 0: all witnesses'.
        cosign_s: seconds that a witness has to answer.
        append_s: seconds that `Ledger.append` waits for its record to be written.
        retry_s: seconds to wait after a failed write.
    """

    queue: int = 65_536
    batch: int = 1_024
    whole: int = 32_768
    quorum: int = 0
    cosign_s: float = 2.0
    append_s: float = 10.0
    retry_s: float = 0.5

    def __post_init__(self) -> None:
        if min(self.queue, self.batch) < 1 or min(self.whole, self.quorum) < 0:
            raise ConfigurationError("queue and batch are at least 1, whole and quorum at least 0")
        if min(self.cosign_s, self.append_s, self.retry_s) <= 0:
            raise ConfigurationError("cosign_s, append_s and retry_s are seconds above 0")
