"""Starts and reads durable turns for a gateway's client, which lacks the agent's class and must reach no other turn."""

# pyright: reportPrivateUsage=false
from __future__ import annotations

from .._turns._handle import named_handle
from .._turns._submitting import submit_request
from ..agents._request_and_gather import Speaker
from ..errors import Unauthorized
from ..messaging._encoding._caller_scope import CallerScope
from ..messaging._encoding._serialization import Cause, MessageId
from ..messaging._encoding._user_statements import NOT_SIGNED_IN
from ..storage._timelines._json import timeline_json
from ..storage._timelines._model import redacted
from ..users import User
from ._speakers import UserSpeaker

__all__ = ["OwnerSpeaker", "named_handle", "redacted", "submit_request", "timeline_json"]


class OwnerSpeaker(UserSpeaker):
    """A `UserSpeaker` that has the scope which agents derive from its messages. That scope is never empty.

    Raises:
        Unauthorized: Agents would not accept the user, so that all users of the client would have one scope.
    """

    __slots__ = ()

    def __init__(self, client: Speaker, user: User) -> None:
        if user and not client._port().bus.users.can_issue:
            raise Unauthorized(
                "this gateway cannot keep the turns of its users apart, because its node is not enrolled as a gateway. "
                "Ask its operator to enroll it again with --gateway"
            )
        super().__init__(client, user)

    def _caller_scope(self) -> CallerScope:
        first = str(MessageId(self._port().source, 0, 0))
        return CallerScope.of(Cause(first=first, user=NOT_SIGNED_IN, scoped_ids=True), self._user)
