"""Stores journals as the releases up to 0.5.0 did for a method with ``durable=lambda request: ...``."""

from agentbus._turns._codec import FORMAT, TurnRecord
from agentbus._turns._journal_store import JournalStore
from agentbus._turns._journal_writer import key_of


async def store_chosen_journal(node, agent, turn, owner):
    bucket = await node.bus.shared(JournalStore).bucket()
    first = TurnRecord(format=FORMAT, owner=owner, chosen=True, id=turn)
    await bucket.create(f"{key_of(agent, turn)}.0", first.SerializeToString())


def pretend_migration(monkeypatch):
    """Let the lookups treat each realm as one that an earlier release has used."""
    for module in ("_turn_lookup", "_turn_receipts", "_handle", "_submitting"):
        monkeypatch.setattr(f"agentbus._turns.{module}.migration_time_s", lambda _: 1.0)
