"""The immutable values, events and effects of the approval state machine."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum

from ...users import UserClaim


@dataclass(frozen=True, slots=True, kw_only=True)
class Subject:
    """Identifies the call that an answer refers to. All fields are signed.

    Attributes:
        realm, node: The realm and node on which the call waits.
        id: The random id that the `Approvals` agent gave the call.
        approval: What is to be approved.
        agent, behavior: The target of the call.
        message_id: ``sender:epoch:sequence``; empty for a foreign client's call.
        payload_sha256: The hash of the request's bytes.
        user: The end user for whom the call will run. It is None in data that earlier releases have stored.
    """

    realm: str
    node: str
    id: str
    approval: str
    agent: str
    behavior: str
    message_id: str
    payload_sha256: bytes
    user: UserClaim | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """A person's decision to approve or refuse one call.

    Attributes:
        about: The fields that identify the call, including the hash of its request.
        reason: The person's explanation, which may be empty.
        at_us: The person's clock, in microseconds since 1970.
    """

    about: Subject
    approved: bool
    reason: str
    at_us: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Call:
    """A call that waits for approval.

    Attributes:
        about: The fields that identify the call.
        sender: The requester; empty for a foreign client.
        type: The request's full protobuf name.
        payload: The request's bytes.
        asked_us: The arrival time, in microseconds since 1970.
        until_s: The deadline, on the monotonic clock.
        origin, causes: For whom the work is done, and the messages that led here: see `agentbus.approvals.Question`.
        of_turn: Whether the call is stored for a durable turn. Such calls have their own limit.
        may_have_run: Whether an earlier attempt was approved, and was then interrupted.
    """

    about: Subject
    sender: str
    type: str
    payload: bytes
    asked_us: int
    until_s: float
    origin: str = ""
    causes: tuple[str, ...] = ()
    of_turn: bool = False
    may_have_run: bool = False


class Outcome(Enum):
    """The way in which a call's wait for approval ended."""

    APPROVED = "approved"
    REFUSED = "refused"
    EXPIRED = "expired"
    WITHDRAWN = "withdrawn"


class Why(Enum):
    """The reason for refusing an event."""

    FULL = "too many calls wait"
    UNKNOWN = "no such call waits"
    LATE = "too late"
    DECIDED = "decided already"
    MISMATCH = "about something else"
    CLOCK = "signed at another time"


# -- events ------------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Asked:
    """A call that needs an approval has arrived."""

    call: Call


@dataclass(frozen=True, slots=True, kw_only=True)
class Answered:
    """A person has answered, and the person's authority to approve has been verified.

    Attributes:
        by: The person's readable name.
        now_us: Microseconds since 1970 by this node's clock.
        key: The person's public key.
        names: The names in the approval that this person may approve.
    """

    answer: Answer
    by: str
    now_us: int
    key: bytes = b""
    names: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class AskedAgain:
    """The requester of a pending call has asked again, and now waits until `until_s`."""

    id: str
    until_s: float


@dataclass(frozen=True, slots=True)
class Gone:
    """The call was withdrawn, and can no longer be decided."""

    id: str
    why: str = "its agent, or its node, went away"


@dataclass(frozen=True, slots=True)
class Tick:
    """Time has passed."""


Event = Asked | AskedAgain | Answered | Gone | Tick


# -- effects -----------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Decided:
    """A call is no longer pending. Each call produces this effect once.

    Attributes:
        reason: The person's reason, or the reason why nobody decided.
        by: The one or two people who decided, or empty.
    """

    call: Call
    outcome: Outcome
    reason: str = ""
    by: str = ""


@dataclass(frozen=True, slots=True)
class Agreed:
    """A person has approved a call that still needs a second approval."""

    call: Call
    by: str


@dataclass(frozen=True, slots=True)
class Refusal:
    """An event was refused, and changes nothing."""

    why: Why
    text: str


Effect = Decided | Agreed | Refusal
