"""The immutable records of an audit log, and the settings of a ledger."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated

from .._support._validation import OR_INFINITY, THRESHOLD, Above, AtLeast, check_settings
from ..users import NO_CLAIM, UserClaim


class Kind(StrEnum):
    """The kind of event that a `Record` describes.

    `SENT` and `RECEIVED` describe messages, `DECIDED` a decision, and `DONE` the end of a handler. `LOST` marks a gap,
    after a crash or after an overflow of the queue.
    """

    SENT = "sent"
    RECEIVED = "received"
    DECIDED = "decided"
    DONE = "done"
    LOST = "lost"
    """Records may be missing, because the process was killed or the queue has overflowed."""


class Keep(StrEnum):
    """How much of a message's payload a record holds.

    `WHOLE` stores the bytes, `DIGEST` their SHA-256 hash, and `FACTS` only metadata (agent, time, subject, type, size
    and so on). `NOTHING` writes no record.
    """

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
        agent: The agent that the event concerns.
        node: The node that hosts the agent.
        peer: The other party, if known, such as a received message's sender.
        subject: The NATS subject, or the job's id for a decision about a job.
        type: The payload's full protobuf name, or another name if the payload is not a message.
        message_id: The message's id, in the form ``sender:epoch:sequence``.
        size: The payload's size in bytes.
        digest: The payload's SHA-256 hash, if the rules store it.
        payload: The payload, if the rules store it.
        outcome: The error's type name, or empty after a success.
        cause: The id of the message whose handler sent this message, or of a reply's request. For an unrecorded
            request, it has the form ``:epoch:sequence``. It is empty if no cause was recorded.
        first: The id at the start of the chain of causes, if there is a `cause` and the start is known.
        user: The end user behind the message, stored even if the payload is not. Replies, model calls and tool calls
            have their request's user, if the request was recorded.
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
    user: UserClaim = NO_CLAIM


@dataclass(frozen=True, slots=True, kw_only=True)
class LedgerConfig:
    """Settings of a `Ledger`.

    Attributes:
        queue: How many records may wait to be written before senders must wait too. Records that cannot wait
            use a reserve of 262,144 more. A `Kind.LOST` record counts any excess.
        batch: How many records are written together. Each blocks the event loop for about 10 us.
        whole: A payload of more bytes is stored only as a digest.
        quorum: How many witnesses must cosign a checkpoint, or 0 for all.
        cosign_s: Seconds that a witness has to answer.
        append_s: The timeout of `Ledger.append` and `Ledger.cosigned`, and of a handler or sender that waits for
            the log.
        retry_s: The pause after a failed write.
    """

    queue: Annotated[int, AtLeast(1), THRESHOLD] = 65_536
    batch: Annotated[int, AtLeast(1), OR_INFINITY] = 1_024
    whole: Annotated[int, AtLeast(0), THRESHOLD] = 32_768
    quorum: Annotated[int, AtLeast(0), THRESHOLD] = 0
    cosign_s: Annotated[float, Above(0)] = 2.0
    append_s: Annotated[float, Above(0)] = 30.0
    retry_s: Annotated[float, Above(0)] = 0.5

    def __post_init__(self) -> None:
        check_settings(self)
