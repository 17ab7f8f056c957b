"""Human-in-the-loop approvals: calls that wait until a person has signed an approval. A *call* is a request to an
``@rpc`` behavior, or a language model's call of a tool. Each kind of approval has a name, such as ``payments``.

* `Approvals` is the agent that asks people. Host one on each node that has an ``@rpc(..., approval="payments")``.
* `ApprovalDecided` is the event that reports the outcome of each call. Its topic is the approval's name.
* `Answer`, `signed_answer`, `AnswerRequest` and `WaitingRequest` are for programs that answer on behalf of a person.
* `ApprovalsConfig` sets timeouts and limits.

Design decisions:

* The node holds a call before it enters the mailbox, and `Approvals` decides. The mailbox has no other entrance, so no
  request (by name, by type or to all) and no award can bypass the approval.
* A pending call takes no place in the mailbox. Otherwise an absent person would block the behavior.
* An answer is a signature over everything that identifies the call, so it counts for no other call, and no session has
  to be trusted. The person's program computes the request's hash from the data that it has displayed.
* The decision is published before the call runs. The record may therefore show an approval for a call that did not run,
  but it never omits a call that ran.
* Answers go to all `Approvals` agents, and only the agent on the named node accepts them. These agents have the same
  name on all nodes, so a queue group would pick an arbitrary one.
"""

from __future__ import annotations

from ._codec import (
    AnswerReply,
    AnswerRequest,
    ApprovalDecided,
    ApprovalOutcome,
    WaitingCall,
    WaitingReply,
    WaitingRequest,
    answer_to,
)
from ._machine import ApprovalsConfig
from ._model import Answer, Outcome
from ._service import Approvals
from ._signatures import signed_answer, verified_answer

__all__ = [
    "Answer",
    "AnswerReply",
    "AnswerRequest",
    "ApprovalDecided",
    "ApprovalOutcome",
    "Approvals",
    "ApprovalsConfig",
    "Outcome",
    "WaitingCall",
    "WaitingReply",
    "WaitingRequest",
    "answer_to",
    "signed_answer",
    "verified_answer",
]
