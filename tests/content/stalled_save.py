"""A program that saves a file or folder, and stalls after it has started to write: SOURCE TARGET [--replace]."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from pathlib import Path

from agentbus.content._file_dag import FileWalk
from agentbus.content._file_hashing import add_path
from agentbus.content._save_to_disk import save_in_thread


async def main(source: str, target: str, *options: str) -> None:
    blocks = {}
    root = add_path(source, lambda cid, data: blocks.__setitem__(cid, bytes(data))).cid
    signals = asyncio.Event()
    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGUSR1, signals.set)

    def get(cid):
        if blocks[cid] == b"stall" and any(Path(target).parent.rglob("*.agentbus-part")):
            os.write(1, b"writing\n")
            asyncio.run_coroutine_threadsafe(signals.wait(), loop).result()
        return blocks[cid]

    await save_in_thread(root, Path(target), get, FileWalk, replace=bool(options))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
