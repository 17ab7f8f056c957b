"""Brings about situations that the faults of a simulation reach only by chance, or only a real cluster has."""

import asyncio
from types import SimpleNamespace

from agentbus.messaging._durable._restore_marks import with_mark


class HeldCall:
    """Suspends the next call of an object's async method, so that a test can act at exactly that point.

    Args:
        when: Selects the call by its positional arguments.
        after: Whether the method runs first, so that only its result is delayed.
    """

    def __init__(self, owner, name, when=lambda *_: True, *, after=False):
        self._reached = asyncio.Event()
        self._released = asyncio.Event()
        self._error = None
        method = getattr(owner, name)

        async def call(*arguments, **options):
            if self._reached.is_set() or not when(*arguments):
                return await method(*arguments, **options)
            result = await method(*arguments, **options) if after else None
            self._reached.set()
            await self._released.wait()
            if self._error is not None:
                raise self._error
            return result if after else await method(*arguments, **options)

        setattr(owner, name, call)

    async def reached(self):
        await asyncio.wait_for(self._reached.wait(), 60)

    def release(self, error=None):
        """Let the call continue, or make it raise `error`."""
        self._error = error
        self._released.set()


async def lose_at_leader(node, sequence):
    """Delete a message of the log, and let the node's transport find it at another replica."""
    message = await node.transport.after(node.streams.log, ">", sequence - 1)
    await node.transport.delete_message(node.streams.log, sequence)

    async def find(stream, filters, after):
        return message if after < sequence else None

    node.transport.lost_by_leader = find


def mark_restore(monkeypatch, module, node, *, end, backup_s):
    """Show `module` the metadata that ``agentbus restore`` leaves. Streams in memory have no metadata."""

    async def stream_layout(stream):
        return SimpleNamespace(metadata=with_mark({}, end, backup_s))

    node.transport.stream_layout = stream_layout
    monkeypatch.setattr(module, "DomainTransport", type(node.transport))


def was_logged(sim, text):
    return any(text in entry["event"] for entry in sim.logs)
