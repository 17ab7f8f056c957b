"""Fixtures of the benchmarks' tests."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bench._harness import processes
from harness.nats_server import NatsServer
from tests.cli import forked


@pytest.fixture(autouse=True)
def forked_children(monkeypatch: pytest.MonkeyPatch) -> None:
    """Start the benchmarks' child processes from the fork server, unless they need another interpreter."""

    async def start(python: str, *arguments: str, **options: Any) -> forked.Forked | asyncio.subprocess.Process:
        if python != sys.executable:
            return await asyncio.create_subprocess_exec(python, *arguments, **options)
        return await forked.start(["python", *arguments], **options)

    monkeypatch.setattr(processes, "create_subprocess_exec", start)


@pytest.fixture
def bench_server(tmp_path: Path) -> Iterator[str]:
    """The URL of a nats-server of this test alone."""
    server = NatsServer(tmp_path).start()
    yield server.url
    server.stop(kill=True)
