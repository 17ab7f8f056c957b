"""The time from the start of a small program until its first answer, for agentbus and for FastStream."""

from __future__ import annotations

import asyncio
import os
import re
import tempfile
import time
from asyncio.subprocess import DEVNULL
from contextlib import suppress
from functools import partial
from pathlib import Path

import nats
from nats.aio.client import Client
from nats.errors import Error as NatsError

from .._harness.broker import nats_server
from .._harness.machine import REMEDY, peers_python
from .._harness.processes import ROOT
from .timings import Timing, cpu_of, medians

FASTSTREAM = """
import asyncio, os
from faststream import FastStream
from faststream.nats import NatsBroker
from pydantic import BaseModel

class Hello(BaseModel):
    name: str

class Greeting(BaseModel):
    text: str

broker = NatsBroker(os.environ["AGENTBUS_URL"])

@broker.subscriber("greet")
async def greet(hello: Hello) -> Greeting:
    return Greeting(text=f"Hello, {hello.name}!")

asyncio.run(FastStream(broker).run())
"""
OUR_SUBJECT = "default.to.greeter.hello-Hello"


def _hello() -> str:
    found = re.search(r"Save this as `hello.py`:\s+```python\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)
    assert found is not None
    return found[1]


async def _first_answer(client: Client, program: Path, subject: str, environment: dict[str, str]) -> Timing:
    start_s, headers = time.perf_counter(), {"Content-Type": "application/json"}
    process = await asyncio.create_subprocess_exec(
        peers_python(), program, env=environment, stdout=DEVNULL, stderr=DEVNULL
    )
    try:
        async with asyncio.timeout(60):
            while process.returncode is None:
                with suppress(NatsError):
                    reply = await client.request(subject, b'{"name": "Ada"}', timeout=5, headers=headers)
                    assert b"Hello, Ada!" in reply.data, reply
                    return Timing(time.perf_counter() - start_s, cpu_of(process.pid))
                await asyncio.sleep(0.005)
        raise SystemExit(f"{program.name} has failed in {peers_python()}. Install the peers: {REMEDY}")
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()


async def start_times(rounds: int) -> list[Timing]:
    """Return the timings of agentbus and of FastStream. The same plain NATS client calls both."""
    with tempfile.TemporaryDirectory() as folder:
        ours, theirs = Path(folder, "hello.py"), Path(folder, "hello_faststream.py")
        await asyncio.to_thread(ours.write_text, _hello())
        await asyncio.to_thread(theirs.write_text, FASTSTREAM)
        async with nats_server() as url, await nats.connect(url) as client:  # pyright: ignore[reportUnknownMemberType]
            environment = {**os.environ, "AGENTBUS_URL": url, "PYTHONPATH": str(ROOT), "PYTHONPYCACHEPREFIX": folder}
            environment.pop("PYTHONDONTWRITEBYTECODE", None)
            subjects = {ours: OUR_SUBJECT, theirs: "greet"}
            return await medians(
                [partial(_first_answer, client, *each, environment) for each in subjects.items()], rounds
            )
