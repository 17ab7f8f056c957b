"""Issue and verify the statements from which `Context.user` comes.

A message can pass through many members, and none of them may invent its user. The gateway therefore signs a statement
for the first message of a chain. Other nodes copy the statement unchanged into the cause of each further message, and
verify it only when the user is read. A message without a user needs no work.

The expiry is compared with the time at which a frame was signed, and not with the time at which it is handled. A stored
event or a call that waits for approval thus keeps its user. The messages of its handler need a valid statement too, so
an enroller renews the statement of an event that has waited. The renewal lasts as long as the statement had left when
the event was signed.
"""

from __future__ import annotations

from collections.abc import Callable
from math import ceil, inf
from typing import Protocol

from google.protobuf.message import DecodeError

from ...errors import Unauthorized
from ...observability._loggers import get_logger
from ...transports._interface import FrameGuard
from ...users import NO_USER, User
from ._caller_scope import CallerScope
from ._idempotency import ReceivedId, derived_id
from ._inbound_message import Inbound
from ._serialization import Cause, Frame, SignedUserStatement, UserStatement, sender_of

LIFETIME_S = 8 * 86_400
"""How long a chain can send messages for its user, apart from the time for which its events wait in the log."""
WAITED_S = 3600.0
"""The statement of a younger event is never renewed."""
WARN_EVERY_S = 60.0
NOT_SIGNED_IN = b"\x0a\x00"
"""The empty statement, which marks a client's chain without a verified user. It grants nothing, and is not signed."""


class UserSignatures(Protocol):
    """The keys for statements. A guard that supports users has this object in its attribute ``user_signatures``."""

    enrolment: bytes
    is_gateway: bool

    def sign(self, statement: bytes) -> bytes: ...

    def verify(self, statement: bytes, signature: bytes) -> None:
        """Raise `Unauthorized` unless a gateway that may use the client's name has signed the statement."""
        ...


class UserStatements:
    """Issues and verifies the statements of one node. A node without a guard trusts every statement.

    Attributes:
        gateways: For each gateway that has started on this node, whether it signs users in.
    """

    def __init__(self, guard: FrameGuard | None, now: Callable[[], float]) -> None:
        self.gateways: dict[str, bool] = {}
        self._guard, self._now = guard, now
        self._warned_s = -inf

    @property
    def _signatures(self) -> UserSignatures | None:
        return getattr(self._guard, "user_signatures", None)  # A renewal replaces the object.

    @property
    def can_issue(self) -> bool:
        """Whether other nodes accept this node's statements."""
        return self._guard is None or (self._signatures is not None and self._signatures.is_gateway)

    def issue(self, frame: Frame) -> None:
        """Add a statement to each message that starts a chain for a user. The chain's id is known only now."""
        if any(cause.signed_in for cause, _ in frame.causes):
            causes = (cause for cause, count in frame.causes for _ in range(count))
            frame.causes = [(self._with_statement(cause, frame, index), 1) for index, cause in enumerate(causes)]

    def _with_statement(self, cause: Cause, frame: Frame, index: int) -> Cause:
        if cause.signed_in is None:
            return cause
        signatures, now_s = self._signatures, frame.time_us // 1_000_000
        statement = UserStatement(
            issuer=cause.signed_in.issuer,
            subject=cause.signed_in.subject,
            client=frame.source,
            chain=str(frame.message_id(index)),
            issued_s=now_s,
            expires_s=now_s + LIFETIME_S,
            enrolment=signatures.enrolment if signatures else b"",
        ).SerializeToString()
        signed = SignedUserStatement(statement=statement, signature=signatures.sign(statement) if signatures else b"")
        return cause._replace(user=signed.SerializeToString(), signed_in=None)

    def received(self, inbound: Inbound, index: int) -> User:
        """Return the user of an incoming message."""
        if not inbound.frame.causes or not inbound.frame.cause(index).user:
            return NO_USER
        # The guard has compared the time of the signature with this node's clock, but not the frame's own time.
        sent_us = inbound.frame.time_us if inbound.opened is None else inbound.opened.issued_us
        caused = inbound.caused(index)
        return self.user(caused.user, caused.first, sent_us)

    def scope(self, inbound: Inbound, index: int) -> CallerScope:
        """Return the namespace of the ids that are chosen in or for an incoming message."""
        return CallerScope.of(inbound.caused(index), self.received(inbound, index))

    def received_id(self, inbound: Inbound, index: int) -> ReceivedId | None:
        """Return the id of the request at `index`, or None if it has no id."""
        frame = inbound.frame
        if not frame.causes or not (cause := frame.cause(index)).request_id:
            return None
        owner = self.scope(inbound, index).owner if cause.user else ""
        return ReceivedId(derived_id(cause.request_id, frame.type.encode(), owner), cause.id_required)

    def user(self, signed: bytes, chain: str, sent_us: int) -> User:
        """Return the user of a message of `chain` that was sent at `sent_us`. It is empty without a valid statement."""
        if not signed or signed == NOT_SIGNED_IN:
            return NO_USER
        try:
            return self._verified(SignedUserStatement.FromString(signed), chain, sent_us / 1e6)
        except (DecodeError, UnicodeDecodeError, Unauthorized) as error:
            if self._now() - self._warned_s >= WARN_EVERY_S:
                self._warned_s = self._now()
                get_logger("agentbus").warning("the user of a message is ignored", chain=chain[:300], reason=str(error))
            return NO_USER

    def is_running_out(self, inbound: Inbound, now_s: float) -> bool:
        """Return whether a signed event has waited for so long that its statement should be renewed."""
        if inbound.opened is None or now_s - inbound.opened.issued_us / 1e6 < WAITED_S or not self.received(inbound, 0):
            return False
        return expiry_s(inbound.caused(0).user) - now_s < LIFETIME_S / 2

    def renewal(self, signed: bytes, now_s: float, lasts_s: float) -> bytes:
        """Sign a renewal of a statement. Receivers accept it only from an enroller or an operator."""
        signatures = self._signatures
        assert signatures is not None
        statement = _statement_in(signed)
        statement.renews = statement.renews or signed
        statement.issued_s = int(now_s)
        statement.expires_s = ceil(now_s + lasts_s)
        statement.enrolment = signatures.enrolment
        body = statement.SerializeToString()
        return SignedUserStatement(statement=body, signature=signatures.sign(body)).SerializeToString()

    def _verified(self, signed: SignedUserStatement, chain: str, sent_s: float) -> User:
        statement = UserStatement.FromString(signed.statement)
        if self._guard is not None:
            if (signatures := self._signatures) is None:
                raise Unauthorized("this node's guard cannot verify users. Use agentbus.security.Guard")
            if (statement.chain, statement.client) != (chain, sender_of(chain)):
                raise Unauthorized("the gateway's statement is for another chain of messages")
            if sent_s >= _expiry_s(statement):
                raise Unauthorized("the gateway's statement had expired when the message was sent")
            signatures.verify(signed.statement, signed.signature)
        return User(statement.issuer, statement.subject)


def expiry_s(signed: bytes) -> float:
    """Return the Unix time at which a valid statement expires."""
    return _expiry_s(_statement_in(signed))


def _expiry_s(statement: UserStatement) -> float:
    return min(statement.expires_s, statement.issued_s + LIFETIME_S)


def _statement_in(signed: bytes) -> UserStatement:
    return UserStatement.FromString(SignedUserStatement.FromString(signed).statement)
