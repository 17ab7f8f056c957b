"""Reminders in the output of ``agentbus why``."""

import pytest

from agentbus._inspection._cause_tree import CauseTree, rows
from agentbus._inspection._queries import CommandConnection, find_chain

from .journal import Journal, note, simulated


@pytest.mark.parametrize("key", ["anna", "ann@example.org", "Zoë > *"])
@simulated
async def test_why_shows_the_key_of_a_reminder_as_text(sim, key):
    ids = []

    class Traced(Journal):
        async def write(self, text, ctx):
            ids.append(ctx.message_id)

    node = await sim.node("one", agents={"journal": Traced()})
    await note(node, key, "tea", remind_s=1)
    await sim.until(lambda: len(ids) == 2)
    chain = await find_chain(CommandConnection(node.transport, "why", "default"), "default", ids[1], 1)
    *_, last = rows(chain, CauseTree(chain), "default", 10)
    assert f"journal sets the reminder 'bell' of key {key!r}: journal.Ring" in last[1]
