"""Human in the loop: calls that wait until a person has signed a yes.

* `Approvals`: the agent that asks, one on each node that has an ``@rpc(..., approval="payments")``
* `ApprovalDecided`: the event that tells what became of each call; its topic is the approval's name
* `Answer`, `signed_answer`, `AnswerRequest`, `WaitingRequest`: for programs that answer in a person's name
* `ApprovalsConfig`: how long, how many

Why it is so:

* The node holds a call back before its mailbox, and the desk decides. There is no other way into that mailbox, so no
  request by name, by type or to all, and no award, can pass by.
* A call that waits for a person has no place in the mailbox, or a person's lunch would stop the behavior.
* An answer is a signature over everything that identifies the call, so it counts for no other call, and no session has
  to be trusted. The person's program computes the request's hash from what it has shown, not from what the desk says.
* The record is published before the call runs. So it may say yes for a call that has not run, and never misses one that
  has.
* Answers go to all desks, and the one that is named takes them: desks have one name on all nodes, and a queue group
  would pick any of them.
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
