"""Stores the answers to a `gather` with named agents in the record of that call. Does no I/O.

Each agent is treated like the receiver of a `request`. Its refusal, or its reply without an effect, is recorded, and a
retry does not ask that agent again. The retry sends the request with the same id to the other agents.
The order of all replies is recorded too, because a handler may choose the first one.
"""

from __future__ import annotations

from collections.abc import Sequence

from google.protobuf.message import Message

from ..._support._failure_classification import FailureKind, classify
from ..._support._repeatable_errors import never_began
from ...declared._codec import declaration_of
from ...declared._sender_conflicts import parser_for
from ...messaging._encoding._serialization import as_error, serialize, to_failure
from ...messaging._requests._gather_call import GatherProgress, Reply
from ...messaging._requests._sent_call import ReplyEffect
from ._codec import decode_gather, encode_gather
from ._model import GatherRecord, RecordedCall


class GatheredAnswers:
    """The answers to one call of `gather`.

    Attributes:
        progress: `restore` fills in the recorded answers, and the port adds the new ones.
    """

    def __init__(self, names: Sequence[str], reply_type: type[Message]) -> None:
        self._names = names
        self._reply_type = reply_type
        self._earlier = GatherRecord((), {}, (), has_returned=False)
        self.progress = GatherProgress[Message]()

    def restore(self, call: RecordedCall, *, has_failed: bool) -> None:
        """Restore the recorded answers, or remove them from the call if all agents must be asked again.

        Args:
            has_failed: Whether this attempt has made the call before, and got an error.

        Raises:
            ConflictingDeclaration, DecodeError: This release cannot read a recorded reply.
        """
        earlier = decode_gather(call.reply or b"")
        if has_failed and not earlier.has_returned:
            call.reply = None  # A loop that waits for enough replies would otherwise get the same refusals forever.
            return
        self._earlier = earlier
        self.progress.order = earlier.order
        for sender, payload, key in earlier.replies:
            message = parser_for(self._reply_type, call.reply_declaration)(payload)
            self.progress.replies.append(Reply(sender, message, key))
            self.progress.effects[sender] = ReplyEffect.NONE
        for name, failure in sorted(earlier.refusals.items()):
            self.progress.replies.failures[name] = as_error(failure)

    def may_have_effect(self, *, had_effect: bool) -> bool:
        """Return whether the call may have had an effect. `had_effect` is the result for its earlier tries."""
        replied = {reply.sender for reply in self.progress.replies}
        for name in self._names:
            is_reported = name in self.progress.effects
            if is_reported and name in replied:
                continue
            error = self.progress.replies.failures.get(name)
            is_harmless = is_reported or name in self._earlier.refusals or (error is not None and never_began(error))
            if had_effect or not is_harmless:  # Only a reply proves that an earlier try has had no effect either.
                return True
        return False

    def write_to(self, call: RecordedCall, *, has_returned: bool) -> None:
        """Replace the recorded answers of the call."""
        replies = self.progress.replies
        without_effect = [
            (reply.sender, serialize(reply.message), reply.key)
            for reply in replies
            if self.progress.effects.get(reply.sender) is ReplyEffect.NONE
        ]
        refusals = {
            name: serialize(to_failure(error))
            for name, error in replies.failures.items()
            if classify(error).kind is FailureKind.REFUSAL
        }
        order = list(dict.fromkeys([*self._earlier.order, *(reply.sender for reply in replies)]))
        record = GatherRecord(without_effect, refusals, order, has_returned or self._earlier.has_returned)
        has_chosen = bool(order) and len(self._names) > 1
        call.reply = encode_gather(record) if without_effect or refusals or has_chosen else None
        call.reply_declaration = declaration_of(self._reply_type)
