"""Inject real faults: signal processes, make an agent misbehave, kill a broker, and partition the network."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence, Set
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from types import TracebackType
from typing import Self
from urllib.parse import urlsplit, urlunsplit

from agentbus.testing import Cluster

from .._child_processes import ChildProcesses
from ._event_recorder import RunRecorder
from ._fault_outcomes import outcome
from ._run_settings import HealingPlan
from ._timeline import Injection, RunEventKind, RunTimeline, State

HOST = "127.0.0.1"
CHUNK = 1 << 16
"""The bytes that are read at once. This and the kernel's buffers bound the data that waits in a cut connection."""


class Relay:
    """A TCP relay that can be cut, so that the demo can partition a network without root privileges.

    The relay is an async context manager, and listens on one loopback port for each target port. While it is cut, no
    data passes in either direction and neither side is notified. Connections stay open, new connections are accepted
    but get no answer, and a close is not forwarded. After `heal`, the waiting data is delivered, as after a TCP
    retransmission.

    Args:
        ports: the target ports on the loopback interface.
    """

    def __init__(self, ports: Sequence[int]) -> None:
        self._behind = tuple(ports)
        self._servers: list[asyncio.Server] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._open = asyncio.Event()
        self._open.set()
        self.bytes = 0

    @property
    def ports(self) -> tuple[int, ...]:
        """The ports on which the relay listens, in the order of the target ports."""
        return tuple(server.sockets[0].getsockname()[1] for server in self._servers)

    @property
    def is_cut(self) -> bool:
        """Whether the relay is blocking all traffic."""
        return not self._open.is_set()

    def cut(self) -> None:
        """Block all traffic."""
        self._open.clear()

    def heal(self) -> None:
        """Forward traffic again."""
        self._open.set()

    def lead(self, url: str) -> str:
        """Rewrite a comma-separated list of server URLs so that it leads through the relay."""
        through = dict(zip(self._behind, self.ports, strict=True))
        return ",".join(_with_port(one, through) for one in url.split(","))

    async def __aenter__(self) -> Self:
        for port in self._behind:
            accept = partial(self._accept, port)
            self._servers.append(await asyncio.start_server(accept, HOST, 0, limit=CHUNK))
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for server in self._servers:
            server.close()
        for task in list(self._tasks):
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)
        for server in self._servers:
            await server.wait_closed()

    def _accept(self, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.get_running_loop().create_task(self._serve(port, reader, writer), name=f"relay to {port}")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _serve(self, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers = [writer]
        try:
            await self._open.wait()
            there, back = await asyncio.open_connection(HOST, port, limit=CHUNK)
            writers.append(back)
            async with asyncio.TaskGroup() as both:
                both.create_task(self._pump(reader, back))
                both.create_task(self._pump(there, writer))
        except* OSError:
            pass  # One side has closed, so the other is closed too.
        finally:
            for one in writers:
                one.transport.abort()

    async def _pump(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Copy data until one side closes, which closes both sides."""
        while True:
            await self._open.wait()
            data = await reader.read(CHUNK)
            await self._open.wait()
            if not data:
                with suppress(OSError):
                    await writer.drain()
                raise ConnectionResetError
            self.bytes += len(data)
            writer.write(data)
            await writer.drain()


def _with_port(url: str, through: dict[int, int]) -> str:
    parts = urlsplit(url)
    assert parts.port is not None, "servers behind a relay have ports"
    login, at, _ = parts.netloc.rpartition("@")
    return urlunsplit(parts._replace(netloc=f"{login}{at}{HOST}:{through[parts.port]}"))


CALM_S = 60.0
"""The longest wait, in seconds, for all agents to work again before the next fault."""


class FaultInjector:
    """Injects the faults in order, each after the previous fault was healed.

    Args:
        plan: the kinds of fault and their durations.
        recorder: records the faults.
        crew, cluster, relay: the targets of the faults.
        stream: the name of the stream whose leader is killed.
    """

    def __init__(
        self,
        plan: HealingPlan,
        recorder: RunRecorder,
        *,
        crew: ChildProcesses,
        cluster: Cluster,
        relay: Relay,
        stream: str,
    ) -> None:
        self._plan = plan
        self._recorder = recorder
        self._crew = crew
        self._cluster = cluster
        self._relay = relay
        self._stream = stream
        self._rng = random.Random(plan.seed)
        self._spared: list[str] = []

    async def run(self) -> None:
        """Inject all faults of the plan."""
        ways = {
            "kill": self._kill,
            "stop": self._stop,
            "lie": self._lie,
            "slow": self._slow,
            "broker": self._broker,
            "partition": self._partition,
        }
        for kind in self._plan.faults:
            await self._calm(self._plan.behind if kind == "partition" else ())
            fault = await ways[kind]()
            if await self._recorder.until(partial(self._is_healed, fault), self._plan.patience_s):
                self._recorder.heal(fault)

    # -- the faults ------------------------------------------------------------------------------------------------

    async def _kill(self) -> Injection:
        fault = self._begin("kill", self._victims(1))
        self._crew.kill(fault.victims[0])
        return fault

    async def _stop(self) -> Injection:
        fault = self._begin("stop", self._victims(1))
        self._crew.stop(fault.victims[0])
        await asyncio.sleep(self._plan.stop_s)
        self._crew.go_on(fault.victims[0])
        return self._recorder.lift(fault)

    async def _lie(self) -> Injection:
        fault = self._begin("lie", self._victims(self._plan.lie.liars))
        for victim in fault.victims:
            self._crew.tell(victim, "lie", **asdict(self._plan.lie))
        return fault

    async def _slow(self) -> Injection:
        fault = self._begin("slow", self._victims(1))
        self._crew.tell(fault.victims[0], "slow")
        return fault

    async def _broker(self) -> Injection:
        index = await self._cluster.leader(self._stream)
        name = self._plan.brokers[index]
        fault = Injection(
            kind="broker", at_s=self._recorder.now(), victims=(name,), shards=tuple(range(self._plan.shards))
        )
        self._recorder.inject(fault)
        self._recorder.add(RunEventKind.BROKER_DOWN, about=name)
        self._cluster.kill(index)
        await asyncio.sleep(self._plan.down_s)
        await self._cluster.restart(index)
        self._recorder.add(RunEventKind.BROKER_UP, about=name)
        return self._recorder.lift(fault)

    async def _partition(self) -> Injection:
        fault = self._begin("partition", self._plan.behind)
        self._relay.cut()
        await asyncio.sleep(self._plan.cut_s)
        self._relay.heal()
        return self._recorder.lift(fault)

    # -- inside ----------------------------------------------------------------------------------------------------

    def _begin(self, kind: str, victims: tuple[str, ...]) -> Injection:
        shards = tuple(shard for shard, who in sorted(self._recorder.holders.items()) if who in victims)
        fault = Injection(kind=kind, at_s=self._recorder.now(), victims=victims, shards=shards)
        self._recorder.inject(fault)
        return fault

    def _victims(self, number: int) -> tuple[str, ...]:
        """Choose healthy agents that hold shards, and prefer those that have not had a recent fault."""
        working = sorted(set(self._recorder.holders.values()))
        well = [name for name in working if self._recorder.states[name] is State.WELL] or working
        self._rng.shuffle(well)
        well.sort(key=lambda name: self._spared.index(name) if name in self._spared else -1)
        chosen = tuple(well[:number])
        self._spared = [name for name in self._spared if name not in chosen] + list(chosen)
        return chosen

    def _is_healed(self, fault: Injection) -> bool:
        return outcome(self._recorder.timeline, fault).healed

    async def _calm(self, at_work: Sequence[str]) -> None:
        """Wait until all agents are up and no shard has moved for a while.

        If `at_work` is not empty, one of those agents must also hold a shard.
        """
        await self._recorder.until(partial(self._is_calm, frozenset(at_work)), CALM_S)

    def _is_calm(self, at_work: Set[str]) -> bool:
        timeline, holders = self._recorder.timeline, self._recorder.holders
        up = {name for name, state in self._recorder.states.items() if state in (State.WELL, State.PROBATION)}
        now = self._recorder.now()
        moved_s = _last(timeline, RunEventKind.CLAIMED)
        came_s = _last(timeline, RunEventKind.UP, RunEventKind.LIFTED)
        quiet = now - moved_s > self._plan.rest_s and now - came_s > self._plan.settle_s
        held = len(holders) == self._plan.shards and set(holders.values()) <= up
        return (
            quiet and held and len(up) == len(timeline.nodes) and (not at_work or bool(at_work & set(holders.values())))
        )


def _last(timeline: RunTimeline, *kinds: RunEventKind) -> float:
    return next((event.at_s for event in reversed(timeline.events) if event.what in kinds), 0.0)
