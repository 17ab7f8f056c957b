"""Damage the JetStream files of a stopped server, and wait for their repair."""

import asyncio
import signal
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from agentbus.errors import AgentBusError
from agentbus.testing import Cluster
from agentbus.transports.nats._replica_comparison import compare_replicas
from agentbus.transports.nats._transport import NatsTransport


@asynccontextmanager
async def stopped(cluster: Cluster, index: int) -> AsyncGenerator[None]:
    """Stop a server cleanly, so that it cannot replay its Raft logs, and start it again after the block."""
    process = cluster._processes[index]  # pyright: ignore[reportPrivateUsage]
    process.send_signal(signal.SIGINT)
    await asyncio.wait_for(process.wait(), 60)
    yield
    await cluster.restart(index)


def flip_bit(folder: Path, index: int, stream: str, marker: bytes, *, noticed: bool = True) -> None:
    """Damage the message that contains `marker`. If `noticed`, the server drops the rest of the block at its start."""
    (block,) = [each for each in folder.glob(f"server-{index}/**/{stream}/msgs/*.blk") if marker in each.read_bytes()]
    content = bytearray(block.read_bytes())
    content[content.index(marker)] ^= 1
    block.write_bytes(content)
    if noticed:
        block.with_name("index.db").unlink(missing_ok=True)


def flipped_bit(blocks: list[Path]) -> None:
    content = bytearray(blocks[0].read_bytes())
    content[len(content) // 2 + 100] ^= 1
    blocks[0].write_bytes(content)


def zeroed_block(blocks: list[Path]) -> None:
    with blocks[0].open("r+b") as file:
        file.seek(blocks[0].stat().st_size // 2)
        file.write(bytes(4096))


def lost_tail(blocks: list[Path]) -> None:
    content = blocks[-1].read_bytes()
    blocks[-1].write_bytes(content[: len(content) // 2 + 100])


def lost_records(blocks: list[Path]) -> None:
    """Cut the last file off exactly after its first record, so that all remaining checksums are right."""
    content = blocks[-1].read_bytes()
    blocks[-1].write_bytes(content[: int.from_bytes(content[:3], "little")])


def lost_file(blocks: list[Path]) -> None:
    blocks[0].unlink()


def blocks_of(data: Path, stream: str) -> list[Path]:
    """Return the files with a stream's messages, the oldest first."""
    files = data.glob(f"jetstream/jetstream/*/streams/{stream}/msgs/*.blk")
    return sorted((file for file in files if file.stat().st_size), key=lambda file: int(file.stem))


async def until_complete(transport: NatsTransport, stream: str) -> None:
    """Wait without a timeout until three replicas are complete."""
    while True:
        with suppress(AgentBusError):
            if len((await compare_replicas(transport, stream)).complete) == 3:
                return
        await asyncio.sleep(0.5)
