"""A log with a few events, and readers whose deliveries a test settles by itself."""

import asyncio
from dataclasses import replace
from itertools import count

from agentbus.observability._loggers import get_logger
from agentbus.runtime._singletons._reader_group import ReaderGroup
from agentbus.runtime._singletons._stream_reader import StreamReader
from agentbus.transport import ConsumerSpec, StoredMessage
from tests.runtime.singletons.test_stream_reader import Waiter


class Log:
    """`jobs` has the deliveries of all readers. An event's kind is one letter."""

    def __init__(self, node):
        self.node = node
        self.transport = node.transport
        self.name = node.streams.log
        self.behavior = node.cells["waiter"].workers["tip"].spec
        self.jobs = []
        self._ids = count()

    @classmethod
    async def of(cls, sim, kinds=""):
        log = cls(await sim.node("a", agents=[Waiter()]))
        for kind in kinds:
            await log.store(kind)
        return log

    async def store(self, kind):
        await asyncio.sleep(0.01)
        await self.transport.store(self.spec(kind).filters[0], b"body", message_id=str(next(self._ids)))

    async def time_of(self, sequence):
        return (await self.transport.after(self.name, ">", sequence - 1)).time_s

    def spec(self, kind="a"):
        return ConsumerSpec(stream=self.name, name=kind, filters=(self.node.subjects.durable(f"test.{kind}"),))

    def reader(self, kind="a", **options):
        behavior = replace(self.behavior, **options)
        return StreamReader(self.transport, get_logger("test"), self.spec(kind), behavior, self.jobs.append, lambda: 1)

    def group(self, *readers):
        group = ReaderGroup(self.transport, get_logger("test"), self.name)
        for reader in readers:
            group.add(reader)
        return group

    async def delivered(self):
        await asyncio.sleep(0.1)
        return [job.sequence for job in self.jobs]


def feed(reader, *sequences, time_s=None, own=True, restored=False):
    """Show a reader events of four bytes. By default, the time of an event is its sequence number."""
    for sequence in sequences:
        message = StoredMessage(subject="a", body=b"body", headers=None, sequence=sequence, time_s=time_s or sequence)
        reader.receive(message, own, restored)
