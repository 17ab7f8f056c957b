"""Refuses to retry a dead letter or a failed turn that has no declaration, if its field may have been renamed.

Versions up to 0.5.0 have stored no declarations. A starting release examines their waiting work, but failed work must
not prevent a start. It is therefore examined by the same rule when it is retried.
"""

from __future__ import annotations

from google.protobuf.message import Message

from ...declared._sender_conflicts import ConflictingDeclaration, is_generated
from ...messaging._encoding._inbound_message import Inbound
from ._field_history import suspected_rename


def check_retried_letter(kind: type[Message], inbound: Inbound) -> None:
    """Raise `ConflictingDeclaration` if an event is such a letter. A plain client's event keeps protobuf's rules."""
    if not inbound.frame.declaration and not inbound.foreign and getattr(inbound.job, "is_retried_letter", False):
        check_undeclared(kind, inbound.frame.payloads[0])


def check_undeclared(kind: type[Message], payload: bytes) -> None:
    """Raise `ConflictingDeclaration` if a message has an undeclared value beside a field without a value."""
    if not is_generated(kind) and (refusal := suspected_rename(kind.DESCRIPTOR, payload)):
        raise ConflictingDeclaration(
            f"this release may misread the messages of {kind.DESCRIPTOR.full_name} that were stored without a "
            f"declaration, because {refusal.cause}. {refusal.remedy}"
        )
