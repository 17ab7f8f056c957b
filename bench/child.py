"""A process that measures one side of a comparison: ``python -m bench.child MODULE:FUNCTION OPTIONS DEADLINE_S``.

FUNCTION is a coroutine function that takes a `Channel` and the options, and returns its results. It runs on uvloop.
Parent and child exchange lines of JSON over the child's stdin and stdout. Anything else that the child prints goes to
stderr.

The process exits when the function returns, at the deadline (with a traceback), or when its parent exits. This module
needs only the standard library and uvloop, so it also runs in other virtual environments.
"""

from __future__ import annotations

import asyncio
import faulthandler
import gc
import importlib
import json
import os
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, TextIO

import uvloop

PARENT_GONE = 70
"""The exit status of a child whose parent went away."""


class Channel:
    """The child's connection to its parent.

    Args:
        out: The stream for lines to the parent.

    Attributes:
        began_s: The CPU time of this process, in seconds, when it received the parent's last message.
    """

    def __init__(self, out: TextIO) -> None:
        self._out = out
        self._told: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        self._loop = asyncio.get_running_loop()
        self.began_s = 0.0

    def tell(self, word: str, **facts: Any) -> None:
        """Send a message to the parent. `word` is the kind of message, and `facts` are its fields."""
        self._out.write(json.dumps({"word": word, **facts}) + "\n")
        self._out.flush()

    def ready(self) -> None:
        """Collect garbage, and then report to the parent that this side is ready to be timed.

        The full collection that is due after the imports takes 15 ms. It would otherwise fall into a short measurement
        of one side but not of the other.
        """
        gc.collect()
        self.tell("ready")

    async def told(self, *, timeout_s: float = 60.0) -> dict[str, Any]:
        """Return the parent's next message. Raises TimeoutError."""
        async with asyncio.timeout(timeout_s):
            told = await self._told.get()
        self.began_s = time.process_time()
        return told

    def listen(self) -> None:
        """Start a thread that reads the parent's messages."""
        threading.Thread(target=self._read, name="parent", daemon=True).start()

    def _read(self) -> None:
        for line in sys.stdin:
            self._loop.call_soon_threadsafe(self._told.put_nowait, json.loads(line))
        os._exit(PARENT_GONE)


Side = Callable[..., Awaitable[Mapping[str, Any]]]


async def _serve(side: Side, options: dict[str, Any], out: TextIO) -> None:
    channel = Channel(out)
    channel.listen()
    results = await side(channel, **options)
    channel.tell("done", **{"cpu_s": time.process_time() - channel.began_s, **results})


def main() -> None:
    """Runs the side that the command line names."""
    target, options, deadline_s = sys.argv[1:4]
    faulthandler.dump_traceback_later(float(deadline_s), exit=True)
    out = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    module, _, function = target.partition(":")
    side: Side = getattr(importlib.import_module(module), function)
    uvloop.run(_serve(side, json.loads(options), out))
    out.flush()
    os._exit(0)  # a thread that sleeps in a read of stdin would delay an ordinary exit


if __name__ == "__main__":
    main()
