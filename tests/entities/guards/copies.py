"""Starts copies of the journal, and gives access to their parts and their stored records."""

import asyncio

from agentbus import on
from agentbus.entities._codec import EntityPartition
from agentbus.entities._model import partition_of, record_key
from agentbus.messaging._encoding._frames import Frame
from agentbus.storage import Put
from tests.entities.journal import Journal, Note

NUMBER = partition_of("k")
NEIGHBOR = next(key for key in map(str, range(1000)) if partition_of(key) == NUMBER)
"""Another key in the partition of the key "k"."""


class Watched(Journal):
    """Lists every start of a handler in `runs`. The line "slow" takes a second."""

    def __init__(self, failing=None):
        super().__init__(failing)
        self.runs = []

    async def write(self, text, ctx):
        self.runs.append(text)
        await super().write(text, ctx)
        if text == "slow":
            await asyncio.sleep(1)


class Once(Watched):
    @on(Note, key="key", max_deliver=1)
    async def note(self, note, ctx):
        await self.write(note.text, ctx)


async def start(sim, agent=None, name="a"):
    """Return a new node and the service of its copy, after the copy's first commits."""
    node = await sim.node(name, agents={"journal": agent or Journal()})
    await sim.sleep(0.1)
    return node, node.cells["journal"].service


async def read_record(service):
    (stored,) = await service._store.read([record_key(NUMBER)])
    return EntityPartition.FromString(stored.body)


async def change_record(service, **fields):
    """Write the record of the partition of "k" as another copy would, so that the holder's next commit fails."""
    record, bucket = await read_record(service), service._store.bucket
    for name, value in fields.items():
        setattr(record, name, value)
    await bucket.write([Put(record_key(NUMBER), record.SerializeToString())], bucket.new_id(), 5)


def frame_of(message, source):
    return Frame(message.DESCRIPTOR.full_name, source, 1, 0, 0, 0, [message.SerializeToString()])


def changes_a_key(changes):
    return any(each.key.startswith("key.") for each in changes)


async def reasons(node):
    return [letter.reason for letter in await node.dead_letters.ls()]
