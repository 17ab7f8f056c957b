"""Determines the namespace of a caller-chosen id. Every feature that accepts a caller's id uses this rule.

Two customers may both call their document "1". An id therefore belongs to the gateway's verified user, or otherwise to
the gateway's client. The node is not part of the scope, because a retry may come from another web server. All other
senders, such as timers and plain nodes, share the empty scope.

The digests in this module are stored, so they must never change.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from hashlib import sha256

from ...users import NO_USER, User
from ._causes._model import Cause, sender_of


def _owner(*names: str) -> str:
    return sha256(json.dumps(names).encode()).hexdigest()[:40]


ANY_CLIENT = _owner(*NO_USER)
"""The owner that earlier versions of agentbus have stored for all clients with API keys."""


@dataclass(frozen=True, slots=True)
class CallerScope:
    """The namespace of one caller's ids. `Sender._caller_scope` returns the scope of a context.

    Attributes:
        owner: A digest of the user or the client. It is empty if there is neither.
        earlier_owners: The owners under which an earlier agentbus may have stored work for this chain of messages.
            It is empty unless the chain continues an event or a turn that was stored without `Cause.scoped_ids`.
        is_client: Whether the owner is a client without a verified user.
    """

    owner: str = ""
    earlier_owners: tuple[str, ...] = ()
    is_client: bool = False

    @classmethod
    def of(cls, cause: Cause, user: User) -> CallerScope:
        """Return the scope of the chain of `cause`, whose verified user is `user`."""
        if user:
            return cls(_owner(*user), () if cause.scoped_ids else ("",))
        if cause.user:  # The client is the sender of the chain's first message.
            return cls(_owner(sender_of(cause.first)), () if cause.scoped_ids else ("", ANY_CLIENT), is_client=True)
        return NO_SCOPE

    @property
    def label(self) -> str:
        """The text to add to a chosen id. If it is empty, the id must keep the form that it has without a scope."""
        return "" if self.earlier_owners else self.owner

    def owns(self, owner: str) -> bool:
        """Return whether work that is stored for `owner` belongs to this caller."""
        return owner == self.owner or owner in self.earlier_owners


NO_SCOPE = CallerScope()
