"""The immutable records of an audit log, and the settings of a ledger."""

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
    """Records were lost because the queue was full."""


class Keep(StrEnum):
    """How much of a payload a record holds."""

    WHOLE = "whole"
    """The payload's bytes."""
    DIGEST = "digest"
    """The payload's SHA-256. Anybody who can guess the payload can confirm the guess."""
    FACTS = "facts"
    """The agent, time, subject and type, and only the size of the payload."""
    NOTHING = "nothing"
    """No record."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """A record of one event.

    Attributes:
        at_us: Microseconds since 1970, by the writer's clock.
        kind: The kind of event.
        agent: The agent that the event concerns.
        node: Its node.
        peer: The other side of an exchange; empty if it is not known.
        subject: The message's subject, or the subject of a decision.
        type: The payload's full protobuf name, or another name if the payload is not a message.
        message_id: ``sender:epoch:sequence``.
        size: The payload's size in bytes.
        digest: SHA-256 of the payload; empty where a rule keeps it out.
        payload: Its bytes, if a rule keeps them.
        outcome: The name of an error's type; empty for success.
        cause: The id of the message whose handler sent this one; for a reply, the request's id. It lacks the sender's
            name, ``:epoch:sequence``, if the request was not recorded. Empty for a first message, and in records of
            earlier versions.
        first: The id of the first message of the chain, if there is a cause and it is known.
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
        queue: The number of records that may wait to be written. Further records are lost, and their count is logged.
        batch: The number of records that are written together. Encoding and hashing them blocks the event loop for
            about 10 us each.
        whole: For a payload with more bytes than this, only the digest is stored.
        quorum: The number of cosignatures that make a checkpoint witnessed. With 0, all witnesses must cosign.
        cosign_s: Seconds that a witness has to answer.
        append_s: Seconds that `Ledger.append` waits for its record to be written, and `Ledger.cosigned` for the quorum.
        retry_s: Seconds to wait after a failed write.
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
            raise ConfigurationError("queue and batch must be at least 1, and whole and quorum at least 0")
        if min(self.cosign_s, self.append_s, self.retry_s) <= 0:
            raise ConfigurationError("cosign_s, append_s and retry_s must be above 0 seconds")
