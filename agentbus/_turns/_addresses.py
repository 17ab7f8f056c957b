"""Derives the topic and the receipt of a turn from the id that its caller has chosen. Does no I/O.

The agent, the method, the caller's scope and that id identify a turn. A journal has another id, which is never reused,
because a failed turn is reopened with a new journal. The *receipt* leads from the caller's id to the latest journal.

These digests are stored, so they must never change.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from hashlib import sha256

from .._support._subjects import check_name
from ..errors import ConfigurationError
from ..messaging._encoding._idempotency import chosen_request_id, derived_id

UNOWNED = "-"
"""Stands for the empty scope in a receipt's key."""


@dataclass(frozen=True, slots=True)
class TurnAddress:
    """Identifies a turn, including all its retries. Raises `SubjectError` and `ConfigurationError`.

    Attributes:
        id: The id that the caller has chosen.
        owner: The `CallerScope.owner` of that caller.
        content: The digest of the request that this process has submitted, if any. Another request can still win the
            id until a host has accepted the submitted one.
    """

    agent: str
    method: str
    id: str
    owner: str = ""
    content: bytes = field(default=b"", compare=False)

    def __post_init__(self) -> None:
        check_name(self.agent, "agent")
        if not (isinstance(self.method, str) and self.method.isascii() and self.method.isidentifier()):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise ConfigurationError(f"{self.method!r:.80} is not the name of a durable method. Check its spelling.")
        if not isinstance(self.id, str) or not self.id:  # pyright: ignore[reportUnnecessaryIsInstance]
            raise ConfigurationError(
                f"id={self.id!r:.80} is not a valid id of a turn. Pass a non-empty string, such as 'order-7'."
            )

    def __str__(self) -> str:
        return f"turn {self.id!r} of {self.agent}.{self.method}"

    @property
    def request_id(self) -> bytes:
        """The form of the id in `Cause.request_id` and `TurnReceipt.request_id`."""
        return chosen_request_id(self.id)

    @property
    def digest(self) -> str:
        """See `turn_digest`."""
        return turn_digest(self.request_id, self.owner)

    @property
    def topic(self) -> str:
        """See `turn_topic`."""
        return turn_topic(self.agent, self.method, self.digest)


def turn_digest(request_id: bytes, owner: str) -> str:
    """Return the token that stands for a caller's id in subjects. A host finds both arguments in the turn's receipt."""
    return derived_id(request_id, b"turn", owner).hex()


def turn_topic(agent: str, method: str, digest: str) -> str:
    """Return the topic of the durable events that belong to one turn."""
    return f"{agent}.{method}.{digest}"


def receipts_key(agent: str, request_id: bytes, owner: str) -> str:
    """Return the key prefix of the receipts with one chosen id. `agent` and `owner` may be ``*``."""
    return f"{agent}.receipts.{request_id.hex()}.{owner or UNOWNED}"


def receipt_key(agent: str, request_id: bytes, owner: str, request_type: str) -> str:
    """Return the key for a chosen id. The request's type stands for the method, so a new name keeps its results."""
    return f"{receipts_key(agent, request_id, owner)}.{sha256(request_type.encode()).hexdigest()[:16]}"


def plain_receipt_key(agent: str, request_id: bytes, owner: str, request_type: str, content: bytes = b"") -> str:
    """Return the key for an automatic id, which covers `content`. Up to version 0.5.0, chosen ids had this form too."""
    digest = derived_id(request_id, request_type.encode(), owner)
    return f"{agent}.receipts.{sha256(digest + content).hexdigest()[:40]}"
