"""Rules for what an audit log records. The first matching rule decides."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from .._support._subjects import check_subject, matches
from ..errors import ConfigurationError
from ._model import Keep, Kind

DECISION = "agentbus.decision"
"""The type of a record of a decision about a job; its payload is JSON."""
ALL_KINDS = frozenset(Kind)
MAX_REMEMBERED = 4096
"""The size of the cache of rule results. A full cache is cleared."""


def _names(pattern: str, type_name: str) -> bool:
    return type_name.startswith(pattern[:-1]) if pattern.endswith("*") else type_name == pattern


def _subject_matches(pattern: str, subject: str) -> bool:
    return bool(subject) and matches(pattern, subject)


def _check_type(name: str) -> str:
    if not name or "*" in name[:-1]:
        raise ConfigurationError(f"{name!r}: use a type's full name, or a prefix followed by '*'")
    return name


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule:
    """Sets how much of the matching messages is recorded.

    Attributes:
        keep: How much to record.
        type: A type's full name, or a prefix followed by ``*``.
        subject: A NATS subject pattern. The default matches any subject.
        kinds: The kinds of records to which the rule applies.
    """

    keep: Keep
    type: str = "*"
    subject: str = ">"
    kinds: frozenset[Kind] = ALL_KINDS

    def __post_init__(self) -> None:
        check_subject(self.subject, pattern=True, what="subject of a rule")
        _check_type(self.type)

    def fits(self, kind: Kind, subject: str, type_name: str) -> bool:
        """Return whether the rule matches."""
        return (
            kind in self.kinds
            and _names(self.type, type_name)
            and (self.subject == ">" or _subject_matches(self.subject, subject))
        )


WIRE = "agentbus.wire.v1."
AGREEMENTS = ("Demand", "Offer", "Acceptance", "Escrowed", "Usage", "Approval", "Contest", "Ruling")
"""The message types of buyers, providers and arbiters. See `agentbus.market.agreements`."""
CONVERSATIONS = ("Ask", "Part")
"""The message types of conversations. See `agentbus.conversations`."""
TOOLS = ("CallTool", "ToolResult")
"""Calls of other agents' tools. Their payloads may contain secrets that only the caller can identify, so the
caller's decision records the other arguments."""
_RECEIVED = frozenset({Kind.RECEIVED})
_SENT = frozenset({Kind.SENT})

DEFAULT = (
    Rule(type=DECISION, keep=Keep.WHOLE),
    Rule(type=f"{WIRE}EscrowReply", kinds=_SENT, keep=Keep.WHOLE),  # It includes the request and the requester.
    *(Rule(type=WIRE + name, kinds=_SENT | _RECEIVED, keep=Keep.WHOLE) for name in AGREEMENTS),
    # These are people's signed answers, including rejected answers.
    Rule(type=f"{WIRE}AnswerRequest", kinds=_RECEIVED, keep=Keep.WHOLE),
    Rule(type=f"{WIRE}ApprovalDecided", kinds=_SENT, keep=Keep.WHOLE),
    Rule(type=f"{WIRE}CancelTurn", kinds=_SENT, keep=Keep.WHOLE),
    Rule(type=f"{WIRE}RetryTurn", kinds=_SENT, keep=Keep.DIGEST),  # It may include a call's result, and a user.
    *(Rule(type=WIRE + name, keep=Keep.DIGEST) for name in CONVERSATIONS),
    *(Rule(type=WIRE + name, keep=Keep.FACTS) for name in TOOLS),
    Rule(type=f"{WIRE}*", kinds=frozenset({Kind.DECIDED}), keep=Keep.WHOLE),
    Rule(type=f"{WIRE}*", keep=Keep.NOTHING),
    Rule(keep=Keep.DIGEST),
)
"""The default rules for what a `Ledger` records.

They record the complete payloads of agreements, escrow replies, and decisions that bidders, healers or people have
made. For calls to other agents' tools, they record only metadata (`Keep.FACTS`). For conversations and for your own
messages, they record the SHA-256 digest of the payload. They skip all other messages that agentbus itself defines.

Rules use full type names, such as ``agentbus.wire.v1.Ask`` for ``Ask``. Heartbeats, probes, votes and cosignatures are
not recorded. Records of the kinds ``received`` and ``done`` need the middleware `Ledger.records`.

* A submitted request, a signal and a job's offer are ``sent`` records with the type of your message, so the rules for
  that type apply. The record of a message above the broker's limit never has the payload.
* ``CancelTurn`` and ``RetryTurn`` are the requests to cancel and to retry a turn. A retry's record has only the digest.
* A job's bids, refusal, award and completion, and a call's wait for approval and its outcome, are ``decided``
  records of the type ``agentbus.decision``. The subject is the id of the job or call, and the payload is JSON.
* A call of a model or a tool has the same type, with its own id as the subject. The field ``message`` is the id of the
  message that the agent was handling. The payload has a model's token counts, or a tool's arguments and result, each
  cut to 500 characters and without secrets. Excluding ``agentbus.decision`` also removes the records of jobs and
  approvals.
* ``AnswerRequest`` is a person's signed answer, whether valid or not. ``ApprovalDecided`` includes that answer as
  ``proof``, which ``verified_answer(proof.signed, proof.key)`` verifies without the log. The ``received`` and ``done``
  records of the approved call have the `Record.message_id` of the approved request. Approvals are in the log of the
  node that hosts `Approvals`.
* ``Ask`` is a question to a language-model agent. One ``Part`` record covers all chunks of the answer, the names of the
  tools and the token count. An answer is split if it takes longer than 10 s or exceeds the size of a record, so a
  killed process loses up to 10 s of chunks. To store the text, add a rule with `Keep.WHOLE` for both types.
* ``CallTool`` and ``ToolResult`` are calls of other agents' tools, whose payloads may contain secrets.
* ``Fault``, ``PeerEvent`` and ``HealingAction`` are ``decided`` records, which are written even with ``hear=False``.
* ``EscrowReply`` is a call that the node's `EscrowLedger` has executed or refused, with the request and its sender. A
  settlement is therefore in the log of that node.
"""


class Rules:
    """The rules that decide what one log records.

    Args:
        rules: The first matching rule applies. Without a match, nothing is recorded.
        secrets: Types, written as in `Rule.type`, whose payloads are never stored. Neither is a digest, which would let
            a reader confirm a guess.
    """

    def __init__(self, rules: Sequence[Rule] = DEFAULT, *, secrets: Iterable[str] = ()) -> None:
        self.rules = tuple(rules)
        self.secrets = tuple(_check_type(name) for name in secrets)
        self._known: dict[tuple[Kind, str, str], Keep] = {}

    def keep(self, kind: Kind, subject: str, type_name: str) -> Keep:
        """Return how much of such a message is recorded."""
        what = (kind, subject, type_name)
        known = self._known.get(what)
        if known is None:
            if len(self._known) >= MAX_REMEMBERED:
                self._known.clear()
            known = self._known[what] = self._decide(kind, subject, type_name)
        return known

    def _decide(self, kind: Kind, subject: str, type_name: str) -> Keep:
        if kind is Kind.LOST:
            return Keep.FACTS
        keep = next((rule.keep for rule in self.rules if rule.fits(kind, subject, type_name)), Keep.NOTHING)
        secret = any(_names(name, type_name) for name in self.secrets)
        return Keep.FACTS if secret and keep is not Keep.NOTHING else keep
