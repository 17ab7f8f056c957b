"""Print proposals and decisions, and cast a person's vote."""

from __future__ import annotations

import time
from argparse import Namespace
from contextlib import aclosing, suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any

from google.protobuf.message import DecodeError

from agentbus._concurrency._interrupts import run_async
from agentbus.errors import ConfigurationError, SchemaMismatch, Unauthorized
from agentbus.ledger._log_directory import content_of
from agentbus.security import KeyPair
from agentbus.votes import Charter, CharterDiff
from agentbus.votes._ballots import Ballot, chosen_id, tally
from agentbus.votes._charter import charter_from
from agentbus.votes._client import ClerkClient
from agentbus.votes._codec import CHARTER_TYPE, CharterMessage, ProposalWithVotes, SignedProposal, is_understood
from agentbus.votes._decisions import DecisionSequence, verified_proof
from agentbus.votes._log_audit import verified_in_log

from ... import _output as output
from ..._broker_connection import a_node
from ..._common_options import tell
from ..._error_output import UsageError
from ..._types._message_type_registry import KnownTypes, load_types
from ..._types._signed_content import signed_content

COLUMNS = ("ID", "TYPE", "PROPOSER", "YES", "NO", "NEEDED", "LEFT", "PROPOSAL")
NUMBERS = ("YES", "NO", "NEEDED", "LEFT")


def run(arguments: Namespace) -> None:
    """Run the subcommand."""
    charter = Charter.load(arguments.charter)
    known = load_types(arguments.modules, arguments.descriptors, arguments.proto)
    if arguments.act == "verify":
        _verify(arguments, charter, known)
    else:
        run_async((_list if arguments.act == "ls" else _vote)(arguments, charter, known))


async def _in_force(clerk: ClerkClient, charter: Charter) -> Charter:
    sequence = DecisionSequence(charter)
    async with aclosing(clerk.records(0)) as records:
        async for proof in records:
            with suppress(Unauthorized):
                sequence.add_proved(proof)
    return sequence.charter


async def _list(arguments: Namespace, charter: Charter, known: KnownTypes) -> None:
    async with a_node(arguments, stored_data=False) as node:
        clerk = ClerkClient(node, charter, arguments.timeout)
        _, found = await clerk.open_proposals()
        charter = await _in_force(clerk, charter)
    rows: list[list[str]] = []
    for stored in sorted(found.values(), key=lambda each: each.proposal.deadline_us):
        try:
            facts = _facts(stored, charter)
        except Unauthorized as error:
            output.note(f"A proposal is not shown: {error}")
            continue
        value, text = _shown(stored.proposal, known)
        if (changes := _changes(stored.proposal, charter)) is not None:
            facts["changes"], text = asdict(changes), f"{changes}. The new charter is {text}"
        if arguments.json:
            output.record({**facts, "value": value})
        cells = [str(facts[name]) for name in ("id", "type", "proposer", "yes", "no", "needed")]
        rows.append([*cells, f"{facts['remaining_s']:.0f} s", text])
    if not arguments.json:
        output.table(COLUMNS, rows, NUMBERS)


def _facts(stored: ProposalWithVotes, charter: Charter) -> dict[str, Any]:
    ballot = Ballot(stored.proposal)
    yes, no = tally(charter, stored.votes)
    return {
        "id": ballot.id,
        "chosen_id": chosen_id(stored.proposal),
        "type": stored.proposal.type,
        "proposer": ballot.check(charter),
        "yes": yes,
        "no": no,
        "needed": charter.threshold(stored.proposal.type),
        "votes": {ballot.check_vote(charter, vote): vote.yes for vote in stored.votes},
        "remaining_s": max(0.0, round(stored.proposal.deadline_us / 1e6 - time.time(), 3)),
    }


async def _vote(arguments: Namespace, charter: Charter, known: KnownTypes) -> None:
    key = KeyPair.load(arguments.key) if arguments.key else KeyPair.from_environment()
    if key is None and arguments.identity is not None:
        key = arguments.identity.credentials.pair
    if key is None:
        raise UsageError("no signing key was given. Use --key FILE, or set AGENTBUS_SEED.")
    async with a_node(arguments, stored_data=False) as node:
        clerk = ClerkClient(node, charter, arguments.timeout)
        ballot = await clerk.proposal(arguments.id)
        charter = await _in_force(clerk, charter)
        ballot.check(charter)
        if not _is_complete(ballot.proposal, known):
            raise SchemaMismatch(
                f"the proposal has fields that the local version of {ballot.proposal.type} does not know, so no vote "
                "was cast. Load the proposer's version of the type."
            )
        vote = ballot.vote(arguments.act == "yes", key)
        member = ballot.check_vote(charter, vote)
        await clerk.cast(ballot, vote)
    _print(arguments, {"id": ballot.id, "vote": arguments.act, "member": member}, ballot.proposal, charter, known)


def _verify(arguments: Namespace, charter: Charter, known: KnownTypes) -> None:
    try:
        content = content_of(Path(arguments.file))
    except OSError as error:
        raise ConfigurationError(f"there is no decision in {arguments.file}: {error.strerror}") from None
    if arguments.log is not None:
        proof, accepted, charter, skipped = verified_in_log(content, charter, Path(arguments.log))
        if skipped:
            output.note(f"{skipped} earlier records were skipped. Check that --charter is the log's first charter.")
    else:
        proof, accepted = verified_proof(content, charter)
        output.note("The decision is valid under this charter. Add --log to check that the charter was in force.")
    facts = {
        "accepted": True,
        "number": proof.number,
        "id": accepted.ballot.id,
        "proposer": accepted.proposer,
        "yes": [name for name, yes in accepted.votes.items() if yes],
        "no": [name for name, yes in accepted.votes.items() if not yes],
    }
    _print(arguments, facts, accepted.ballot.proposal, charter, known)


def _print(
    arguments: Namespace, facts: dict[str, Any], proposal: SignedProposal, charter: Charter, known: KnownTypes
) -> None:
    value, text = _shown(proposal, known)
    facts = {**facts, "type": proposal.type}
    changes = _changes(proposal, charter)
    if arguments.json:
        output.record({**facts, "value": value, **({} if changes is None else {"changes": asdict(changes)})})
    else:
        tell(arguments, facts)
        if changes is not None:
            output.line(f"{'changes':<15} {changes}")
        output.line(f"{'value':<15} {text}")


def _changes(proposal: SignedProposal, charter: Charter) -> CharterDiff | None:
    """Return what a proposal changes in the charter, or None if it does not propose a valid charter."""
    if proposal.type == CHARTER_TYPE:
        with suppress(ConfigurationError):
            return charter.diff(charter_from(proposal.payload))
    return None


def _is_complete(proposal: SignedProposal, known: KnownTypes) -> bool:
    """Return whether a known type covers all fields. Without a type, all fields are shown by their numbers."""
    kind = CharterMessage if proposal.type == CHARTER_TYPE else known.get(proposal.type)
    try:
        return kind is None or is_understood(kind, proposal.payload)
    except DecodeError:
        return False


def _shown(proposal: SignedProposal, known: KnownTypes) -> tuple[object, str]:
    """Return the proposed value for JSON, and as one line of text. A person signs it, so nothing is left out."""
    name, payload = proposal.type, proposal.payload
    if name == CHARTER_TYPE:
        with suppress(ConfigurationError):
            charter = charter_from(payload)
            rule = {table: dict(getattr(charter, table)) for table in ("members", "weights", "needed_for")}
            witnesses = {agent: str(key) for agent, key in charter.witnesses.items()}
            value = {"name": charter.name, "needed": charter.needed, **rule}
            value |= {"log": str(charter.log), "witnesses": witnesses}
            return value, output.compact(value)
    return signed_content(name, payload, known)
