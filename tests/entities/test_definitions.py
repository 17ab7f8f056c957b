"""A mistake in an entity class fails at once, and names the remedy."""

import pytest

from agentbus import Agent, Node, on, rpc
from agentbus.entities import Entity, EntityContext, reminder
from agentbus.entities._model import entry_key
from agentbus.errors import DefinitionError, NoResponders
from tests.entities.journal import Journal, Lines, Note, Read, Ring, simulated


@pytest.mark.parametrize(
    ("base", "decorator", "remedy"),
    [
        (Agent, on(Note, key="key"), "Derive the class"),
        (Agent, reminder(Ring), "Derive the class"),
        (Entity, on(Note), "Add key="),
        (Entity, rpc(Read, Lines), "Add key="),
        (Entity, on(Note, key="kye"), "has the fields key, text"),
        (Entity, on(Note, key="key.id"), "has the fields"),
        (Entity, on(Lines, key="lines"), "string or integer field"),
        (Entity, on(Note, key="key", durable="own"), "Remove durable="),
        (Entity, on(Note, key="key", topic="{node}"), "same events"),
        (Entity, rpc(Read, Lines, key="key", approval="boss"), "without key="),
        (Entity, reminder, "needs brackets"),
    ],
)
def test_a_wrong_behavior_is_refused(base, decorator, remedy):
    async def handle(self, message, ctx: EntityContext[Lines]): ...

    with pytest.raises(DefinitionError, match=remedy):
        type("Wrong", (base,), {"state": Lines, "handle": decorator(handle)})


@pytest.mark.parametrize(("name", "value"), [("state", dict), ("state", Lines()), ("max_bytes", "1G")])
def test_a_wrong_attribute_is_refused(name, value):
    with pytest.raises(DefinitionError, match=name):
        type("Wrong", (Entity,), {name: value})


async def test_an_entity_without_a_state_does_not_start(url):
    with pytest.raises(DefinitionError, match="has no state"):
        await Node(url, agents=[Entity()]).start()


def test_the_stored_name_of_a_key_does_not_change():
    assert entry_key("k") == "key.12.aw"


def test_a_method_that_uses_the_state_needs_a_key():
    with pytest.raises(DefinitionError, match="Add key="):

        class Wrong(Journal):
            @on(Ring)
            async def forgot(self, ring, ctx):
                ctx.state.lines.append(ring.text)


def test_a_method_without_a_key_may_have_an_annotation_that_is_not_imported():
    class Lazy(Journal):
        @on(Ring)
        async def ring(self, ring, ctx: NotImported): ...  # noqa: F821

    with pytest.raises(DefinitionError, match="Add key="):

        class Wrong(Lazy):
            @on(Ring)
            async def forgot(self, ring: NotImported, ctx: EntityContext[Lines]): ...  # noqa: F821


async def test_an_entity_without_keys_does_not_start(url):
    with pytest.raises(DefinitionError, match="has no keys"):
        await Node(url, agents=[type("Wrong", (Entity,), {"state": Lines})()]).start()


def test_the_state_is_not_an_attribute_of_the_instance():
    assert Journal.state is Lines
    with pytest.raises(AttributeError, match="Write ctx"):
        Journal().state.lines = []
    with pytest.raises(AttributeError, match="Write ctx"):
        Journal().state = Lines()


@simulated
async def test_events_that_are_not_durable_are_reported(sim):
    client, _ = await sim.node("client"), await sim.node("a", agents=[Journal()])
    await client.send(Note(key="k"), to="journal")
    with pytest.raises(NoResponders, match="durable=True"):
        await client.publish(Note(key="k"))
    await sim.sleep(2)
    assert sum("durable=True" in str(entry) for entry in sim.logs) == 1
