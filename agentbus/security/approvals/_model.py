"""The desk's events and effects: frozen values."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum


@dataclass(frozen=True, slots=True, kw_only=True)
class Subject:
    """Which call an answer is about: all of it is signed.

    Attributes:
        realm, node: of the desk where the call waits.
        id: the desk's random number for the call.
        approval: what is to be approved.
        agent, behavior: whose call it is.
        message_id: ``sender:epoch:sequence``; empty for a foreign client's call.
        payload_sha256: of the request's bytes.
    """

    realm: str
    node: str
    id: str
    approval: str
    agent: str
    behavior: str
    message_id: str
    payload_sha256: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """A person's answer.

    Attributes:
        about: the call.
        approved: whether the person says yes.
        reason: the person's words, may be empty.
        at_us: when, microseconds since 1970 by the person's clock.
    """

    about: Subject
    approved: bool
    reason: str
    at_us: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Call:
    """A call that waits.

    Attributes:
        about: which.
        sender: the requester; empty for a foreign client.
        type: the request's full protobuf name.
        payload: its bytes.
        asked_us: when it came, microseconds since 1970.
        until_s: when it has waited too long, by the machine's clock.
        origin, causes: for whom the work is done, and the messages that led here: see `agentbus.approvals.Question`.
    """

    about: Subject
    sender: str
    type: str
    payload: bytes
    asked_us: int
    until_s: float
    origin: str = ""
    causes: tuple[str, ...] = ()


class Outcome(Enum):
    """The outcome of a call."""

    APPROVED = "approved"
    REFUSED = "refused"
    EXPIRED = "expired"
    WITHDRAWN = "withdrawn"


class Why(Enum):
    """Why something does not count."""

    FULL = "too many calls wait"
    UNKNOWN = "no such call waits"
    LATE = "too late"
    DECIDED = "decided already"
    MISMATCH = "about something else"
    CLOCK = "signed at another time"


# -- events ------------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Asked:
    """A call has come that needs an approval."""

    call: Call


@dataclass(frozen=True, slots=True, kw_only=True)
class Answered:
    """A person has answered. That this person may approve has been checked.

    Attributes:
        by: the person, for people to read.
        now_us: microseconds since 1970 by the desk's clock.
        key: the person's public key.
        names: those of the approval's names that this person may approve.
    """

    answer: Answer
    by: str
    now_us: int
    key: bytes = b""
    names: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class AskedAgain:
    """The requester of a waiting call has asked once more, and waits until then."""

    id: str
    until_s: float


@dataclass(frozen=True, slots=True)
class Gone:
    """The call is over: nobody is to decide it any more."""

    id: str
    why: str = "its agent, or its node, went away"


@dataclass(frozen=True, slots=True)
class Tick:
    """Time has passed."""


Event = Asked | AskedAgain | Answered | Gone | Tick


# -- effects -----------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Decided:
    """A call waits no longer. Each call has one of these.

    Attributes:
        reason: the person's, or why nobody decided.
        by: the person who decided, or both; empty for nobody.
    """

    call: Call
    outcome: Outcome
    reason: str = ""
    by: str = ""


@dataclass(frozen=True, slots=True)
class Agreed:
    """A person has said yes to a call that waits for another one's yes, too."""

    call: Call
    by: str


@dataclass(frozen=True, slots=True)
class Refusal:
    """An event was refused, and changes nothing."""

    why: Why
    text: str


Effect = Decided | Agreed | Refusal
