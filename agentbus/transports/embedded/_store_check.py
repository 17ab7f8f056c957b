"""Find damaged files in the store of a nats-server, without changing the store.

nats-server stores each stream and each Raft log in block files, whose records have checksums. At its start, it either
trusts its index and notices nothing, or cuts a block off at the first bad record, which destroys the good records after
it. The checksum is HighwayHash, which is too slow in Python. A temporary nats-server therefore opens a copy of each
block, and the block is damaged if that server cuts the copy off.
"""

from __future__ import annotations

import asyncio
import errno
import glob
import json
import mmap
import os
import secrets
import shutil
from collections.abc import AsyncGenerator, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory

from ..._support._file_operations import replace_file
from ...errors import AgentBusError, ServerFailed
from ...observability._loggers import get_logger
from ..nats._jetstream import ApiError
from ..nats._snapshots import request
from ..nats._transport import NatsTransport
from ._guardian_launcher import find_server
from ._server_launcher import launch_server, until_listening

STORE = "jetstream"
"""The store's folder in a data folder."""
LOSSES = f"{STORE}/lost-messages.txt"
"""Lists the damage that the server has run with. No check can detect it after nats-server has truncated the block."""
COPIES = "damaged-blocks"
"""The subfolder of a data folder that holds the copies of bad blocks."""
START_S = 30.0
_LENGTH_MASK = (1 << 31) - 1
"""A record starts with its length in four bytes, of which the highest bit is a flag."""
_CHECKSUM_BYTES = 8


@dataclass(frozen=True, slots=True)
class BadBlock:
    """A block file with a bad record.

    Attributes:
        torn: Whether the file merely ends in an incomplete record. A power failure in the middle of a write has the
            same effect, so this does not prove that acknowledged data was lost.
    """

    path: Path
    torn: bool

    @property
    def stream(self) -> Path:
        """The folder of the stream or the Raft log."""
        return self.path.parents[1]


def stream_folders(data: Path) -> list[Path]:
    """Return the folders of the streams in a data folder."""
    return sorted((data / STORE).glob("jetstream/*/streams/[!.]*/"))


async def find_bad_blocks(data: Path) -> list[BadBlock]:
    """Check the store in a data folder. If the check itself fails, log a warning and return the findings so far."""
    found: list[BadBlock] = []
    try:
        if blocks := sorted((data / STORE).glob("jetstream/*/*/[!.]*/msgs/*.blk")):
            async with _temporary_server(data) as (transport, streams):
                for block in blocks:
                    encrypted = block.with_suffix(".key").exists()
                    if not encrypted and (bad := await _check_block(transport, streams, block)):
                        found.append(bad)
    except (AgentBusError, OSError) as error:
        get_logger("agentbus.machine").warning("the store's checksums were not verified", why=str(error))
    # Raft itself replaces the incomplete end of its log.
    return [bad for bad in found if not bad.torn or bad.stream.parent.name == "streams"]


def preserve_blocks(data: Path, blocks: Iterable[BadBlock]) -> None:
    """Report the bad blocks of a server that runs anyway, and copy them before nats-server cuts them off."""
    log = get_logger("agentbus.machine")
    for block in blocks:
        if not block.torn and (earlier := _earlier_copy(data, block)):
            # The operator may have accepted this loss by deleting its record.
            log.warning("the store still has damage that was reported earlier", file=str(block.path), copy=str(earlier))
            continue
        if not block.torn:
            record_loss(data, f"bad records in {block.stream.name}")
        fields = {"file": str(block.path), "copy": _copy_block(data, block)}
        if block.torn:
            log.warning("a file of the store ends in an incomplete write, so messages may be missing", **fields)
        else:
            log.error("the server runs with a damaged store", **fields, remedy="check the disk, and restore a backup")


def _copy_block(data: Path, block: BadBlock) -> str:
    """Return the path of the new copy, or the reason why there is none."""
    try:
        content = block.path.read_bytes()
        copy = data / COPIES / f"{block.stream.name}-{sha256(content).hexdigest()[:8]}-{block.path.name}"
        copy.parent.mkdir(mode=0o700, exist_ok=True)
        replace_file(copy, content)
    except OSError as error:
        return f"none ({error.strerror})"
    return str(copy)


def _earlier_copy(data: Path, block: BadBlock) -> Path | None:
    """Return a copy of the block that has the same damage. The server may have appended records since then."""
    with suppress(OSError):
        content = block.path.read_bytes()
        for copy in (data / COPIES).glob(f"{glob.escape(block.stream.name)}-????????-{block.path.name}"):
            if (copied := copy.read_bytes()) and content.startswith(copied):
                return copy
    return None


def record_loss(data: Path, finding: str) -> None:
    """Add a line to `LOSSES`, which is reported as a problem until an operator deletes the file."""
    file = data / LOSSES
    with suppress(OSError):  # A broken disk may refuse the write.
        known = file.read_bytes().splitlines() if file.exists() else []
        replace_file(file, b"\n".join(sorted({*known, finding.encode()})))


@asynccontextmanager
async def _temporary_server(data: Path) -> AsyncGenerator[tuple[NatsTransport, Path]]:
    """Yield a connection to an empty server, and the folder of that server's streams."""
    binary, token = await asyncio.to_thread(find_server), secrets.token_hex(24)
    config = {"listen": "127.0.0.1:-1", "authorization": {"token": token}, "jetstream": {"store_dir": "."}}
    with TemporaryDirectory(prefix="check-", dir=data) as name:
        folder = Path(name)
        (folder / "check.conf").write_text(json.dumps(config))
        async with launch_server(binary, folder, "check.conf", os.devnull, stop_s=0) as server:
            async with asyncio.timeout(START_S):
                ports = ""
                while not ports:  # The file is empty for a moment.
                    await asyncio.sleep(0.01)
                    if not await until_listening(server, folder):
                        raise ServerFailed("a temporary nats-server could not start")
                    ports = await asyncio.to_thread(lambda: next(folder.glob("*.ports")).read_text())
            transport = NatsTransport(json.loads(ports)["nats"][0], name="checksum-check", token=token)
            await transport.connect(timeout_s=START_S)
            try:
                # The server removes the folder of the streams when its last stream is deleted.
                await request(transport, f"$JS.API.STREAM.CREATE.{token}", {"name": token})
                yield transport, folder / "jetstream/$G/streams"
            finally:
                await transport.close()


async def _check_block(transport: NatsTransport, streams: Path, block: Path) -> BadBlock | None:
    try:
        content = await asyncio.to_thread(_read_block, block)
    except FileNotFoundError:  # A running server has removed the block.
        return None
    except OSError as error:
        if error.errno not in (errno.EIO, errno.EBADMSG):
            raise
        return BadBlock(block, torn=False)
    name = block.parents[1].name  # The checksums depend on the names of the stream and the file.
    copy = streams / name / "msgs" / block.name
    copy.parent.mkdir(parents=True)
    copy.write_bytes(content)
    with copy.open("rb") as opened:  # The server may delete or replace the file.
        with suppress(ApiError):  # Some versions refuse the stream after they have cut the block off.
            await request(transport, f"$JS.API.STREAM.CREATE.{name}", {"name": name})
            await request(transport, f"$JS.API.STREAM.DELETE.{name}", b"")
        rest = bytes(content[opened.seek(0, os.SEEK_END) :])
    shutil.rmtree(streams / name, ignore_errors=True)
    return BadBlock(block, torn=_is_torn(rest)) if rest else None


def _read_block(block: Path) -> memoryview:
    """Read a file into its own memory mapping. The allocator would keep a freed block's megabytes for each thread."""
    with block.open("rb") as file:
        buffer = memoryview(mmap.mmap(-1, max(1, os.fstat(file.fileno()).st_size)))
        return buffer[: file.readinto(buffer)]


def _is_torn(rest: bytes) -> bool:
    """Return whether the bytes from a bad record to the end of its file can be the result of an interrupted write."""
    length = int.from_bytes(rest[:4], "little") & _LENGTH_MASK
    return len(rest) < max(4, length) or not rest[max(0, length - _CHECKSUM_BYTES) :].strip(b"\0")
