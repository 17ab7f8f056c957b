"""The ids by which a receiver recognizes a repeated request. Does no I/O.

An id travels in the request's `Cause`, so that requests with different ids can share a frame. There are two kinds of
id. A *required* id is a promise to the caller, so a receiver that cannot honor it refuses the request. An *optional*
id, such as a gateway's ``Idempotency-Key``, never causes a refusal.

The receiver adds the scope, because only the receiver can verify the user. These digests are stored, so they must never
change.
"""

from __future__ import annotations

from typing import NamedTuple

from ...errors import ConfigurationError
from ._frames import Cause
from ._inbound_message import Inbound
from ._stable_ids import chosen_id, derived_id
from ._user_statements import UserStatements


class ReceivedId(NamedTuple):
    """The id of an incoming request.

    Attributes:
        digest: Covers the id, the request's type and the caller's scope, but neither the sender nor the content.
        required: Whether the request must be refused if the id cannot be honored.
    """

    digest: bytes
    required: bool


def chosen_request_id(name: object) -> bytes:
    """Return the digest of ``request(id=name)``. Raises `ConfigurationError`."""
    if not isinstance(name, str) or not name:
        raise ConfigurationError(
            f"request: id={name!r:.80} is not a valid id. Pass a non-empty string that identifies the request, such as "
            "'payment-7'."
        )
    return chosen_id(name, "request")


def identified(cause: Cause | str, digest: bytes, *, required: bool = False) -> Cause:
    """Return the cause of a request that has an id. A string is only a traceparent."""
    if isinstance(cause, str):
        return Cause(trace=cause, request_id=digest, id_required=required)
    return cause._replace(request_id=digest, id_required=required)


def received_id(users: UserStatements, inbound: Inbound, index: int, *, is_turn: bool = False) -> ReceivedId | None:
    """Return the id of the request at `index`, or None if it has no id for this kind of receiver."""
    frame = inbound.frame
    if not frame.causes or not (cause := frame.cause(index)).request_id:
        return None
    if cause.id_for_turns and not is_turn:
        return None
    owner = users.scope(inbound, index).owner if cause.user else ""
    return ReceivedId(derived_id(cause.request_id, frame.type.encode(), owner), cause.id_required)
