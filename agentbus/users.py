"""The end user on whose behalf a message is sent, as handlers, approvers and audit logs see that user."""

from __future__ import annotations

import json
from hashlib import sha256
from typing import Any, NamedTuple

__all__ = ["User", "UserClaim"]

CLAIM_BYTES = 400
"""The size above which an issuer or a subject is abbreviated. OpenID Connect limits a subject to 255 bytes."""
_TYPES_WITH_USER = frozenset({"agentbus.wire.v1.Ask", "agentbus.wire.v1.CallTool"})


class User(NamedTuple):
    """An end user who has signed in to a gateway with OAuth, or whom a trusted client names. See `Context.user`.

    A subject is unique only within its issuer, so compare whole users. The empty user, ``User()``, is falsy.

    Attributes:
        issuer: The OAuth provider, from the token's claim ``iss``, or ``client:NAME`` if a client with an API key names
            the user.
        subject: The user's id at that provider, from the claim ``sub``, or the name that the client has sent.
    """

    issuer: str = ""
    subject: str = ""

    def __bool__(self) -> bool:
        return bool(self.subject)


class UserClaim(NamedTuple):
    """The user that an approval or an audit record names. The value is falsy if there is no user.

    Attributes:
        issuer, subject: See `User`. A value above 400 bytes is abbreviated, and ends with its SHA-256 hash.
        verified: True if the user is `Context.user`. False if the user comes from ``Ask.user`` or ``CallTool.user``,
            which any sender can set.
    """

    issuer: str = ""
    subject: str = ""
    verified: bool = False

    def __bool__(self) -> bool:
        return bool(self.subject)

    def __str__(self) -> str:
        # The mark comes first and the values are quoted, so that no value can imitate a verified user.
        subject, issuer = (json.dumps(text, ensure_ascii=False) for text in (self.subject, self.issuer))
        return f"{'' if self.verified else 'unverified '}user {subject} at {issuer}" if self else ""


NO_USER = User()
NO_CLAIM = UserClaim()


def claim_of(user: User, message: Any = None) -> UserClaim:
    """Return the verified `user` if it is set, and otherwise the unverified user in a protobuf message, if any."""
    if user:
        return abbreviated(UserClaim(*user, verified=True))
    if message is not None and message.DESCRIPTOR.full_name in _TYPES_WITH_USER:
        return abbreviated(UserClaim(message.user.issuer, message.user.subject)) or NO_CLAIM
    return NO_CLAIM


def abbreviated(claim: UserClaim) -> UserClaim:
    """Shorten a claim so that it fits into a record or a signed answer. Different users stay different."""

    def shorten(text: str) -> str:
        data = text.encode("utf-8", "replace")
        return data.decode() if len(data) <= CLAIM_BYTES else f"{data.decode()[:64]}...{sha256(data).hexdigest()}"

    return UserClaim(shorten(claim.issuer), shorten(claim.subject), claim.verified)


def read_claim(message: Any) -> UserClaim:
    """Convert the protobuf message ``UserClaim``."""
    return UserClaim(message.issuer, message.subject, message.verified)


def claim_json(claim: UserClaim) -> dict[str, Any] | None:
    """Return a claim for JSON output, or None if there is no user."""
    return claim._asdict() if claim else None


def with_user(sender: str, claim: UserClaim) -> str:
    """Return a sender's name for display, followed by the user if there is one."""
    return f"{sender} ({claim})".lstrip() if claim else sender
