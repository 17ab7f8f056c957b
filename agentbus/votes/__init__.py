"""Signed votes and a shared log of decisions, for networks without a central server. A `Charter` lists the members of a
group and their voting rule. A `Clerk` collects the votes, and appends accepted proposals to an audit log. *Witnesses*
(`agentbus.ledger.Witness` agents) add their signatures to that log, or *cosign* it, so that the clerk cannot rewrite it
unnoticed. This package needs the extra ``security``.

* A `Charter` names the members, the rule, the log and its witnesses. A `CharterDiff` lists what a new one changes.
* A `Clerk` collects the votes, and appends accepted proposals to an audit log.
* `propose` submits a proposal and returns the `Decision`, which `verified_decision` checks offline.
* `outcome_of` asks what became of a proposal with a chosen id, and returns a `ProposalOutcome`.
* A `Voter` votes in methods that are marked with `votes`, and applies decisions in methods marked with `enacts`.

`_decisions` verifies a decision. `_ballot_box`, `_decision_log` and `_decision_index` hold the state of the `Clerk`,
and `_effect_positions` runs each effect of a voter once.

How does a starting voter hold back its messages and timers? `_voter` decides, and `runtime/_behaviors/_start_gate`
holds them back.
"""

from __future__ import annotations

from ._charter import Charter
from ._charter_diff import CharterDiff
from ._clerk import Clerk
from ._decisions import Decision, verified_decision
from ._decorators import enacts, votes
from ._proposing import ProposalOutcome, outcome_of, propose
from ._voter import Voter

__all__ = [
    "Charter",
    "CharterDiff",
    "Clerk",
    "Decision",
    "ProposalOutcome",
    "Voter",
    "enacts",
    "outcome_of",
    "propose",
    "verified_decision",
    "votes",
]
