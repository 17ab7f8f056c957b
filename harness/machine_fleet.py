"""A realm with machine files, whose machines run in the test's process from copies of those files."""

import asyncio
import os
import shutil
import sys
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, Self

from agentbus import Node
from agentbus._concurrency._process import ChildProcess
from agentbus._support._file_operations import replace_file
from agentbus.cli.commands._realm._join_token import new_token
from agentbus.errors import AgentBusError
from agentbus.security import Credentials, Identity, KeyPair
from agentbus.security._enrolment_renewal import NewcomerEvidence, join, renewed
from agentbus.security._machine_runner import Machine
from agentbus.security.electorate import Electorate, EpochSet
from agentbus.security.enroller import Enroller
from agentbus.security.realm import Layout, RealmFolder, Wanted, create
from agentbus.security.realm._join_token import JoinToken
from agentbus.security.realm._machine_files import MachineFile
from agentbus.security.realm._machine_server import unpack
from agentbus.security.realm._operator_records import read_register, share
from agentbus.security.realm._registry_file import RegistryFile
from agentbus.security.realm._server_push_and_drift import connect_as, push

from .nats_server import free_port

ROOT = Path(__file__).parents[1]
DAY_S = 86400


def now() -> int:
    return int(time.time())


async def eventually[T](attempt: Callable[[], Awaitable[T]], accept: Callable[[T], object] = bool) -> T:
    """Repeat an attempt until it gives an acceptable result."""
    async with asyncio.timeout(90):
        while True:
            try:
                if accept(result := await attempt()):
                    return result
            except AgentBusError as error:
                if not error.retryable:
                    raise
            await asyncio.sleep(0.05)


class Fleet:
    def __init__(
        self, folder: Path, *, servers: int = 1, age_s: int = 0, realm: RealmFolder | None = None, **options: Any
    ) -> None:
        ports = [free_port() for _ in range(2 * servers if servers > 1 else 1)]
        self.folder = folder
        self.realm = realm or create(
            folder / "realm",
            Layout(realm="plant"),
            now_s=now() - age_s,
            ports=ports,
            servers=servers,
            **options,
        )
        self.pids: dict[int, int] = {}
        self._tasks: dict[int, asyncio.Task[Any]] = {}
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()
        await self.stop(*self._tasks)

    def file(self, number: int = 1) -> Path:
        return self.folder / f"{number}.server"

    def copy_file(self, number: int = 1) -> None:
        replace_file(self.file(number), (self.realm.folder / self.realm.state.machine_files[number]).read_bytes())

    def data(self, number: int = 1) -> Path:
        return self.folder / f"data-{number}"

    async def start(self, *numbers: int, enroller: bool = True, valid_s: int = 3600) -> None:
        for number in numbers or self.realm.state.server_urls:
            if not self.file(number).exists():
                self.copy_file(number)
            machine = Machine(self.file(number), self.data(number), enroller=enroller, valid_s=valid_s)
            started = asyncio.get_running_loop().create_future()
            task = self._tasks[number] = asyncio.create_task(machine.run(started.set_result))
            await asyncio.wait([started, task], return_when=asyncio.FIRST_COMPLETED)
            if task.done():
                task.result()  # Raise the error that ended the machine.
            self.pids[number] = started.result()

    async def stop(self, *numbers: int, wipe: bool = False) -> None:
        tasks = [self._tasks.pop(number) for number in numbers]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for number in numbers if wipe else ():
            shutil.rmtree(self.data(number))

    async def add_enrollers(self, count: int, **options: Any) -> None:
        """Host further enrollers, each with its own copy of the first machine's files."""
        for index in range(count):
            folder = self.folder / f"extra-{index}"
            unpack(MachineFile.load(self.file()), folder, enroller=True)
            identity = Identity(self.by_hand(f"extra-{index}", "enroller", "enroller"))
            await self._stack.enter_async_context(
                Node(identity=identity, agents={"enroller": Enroller(folder / "machine/enroller", **options)})
            )

    def by_hand(self, node: str, role: str = "agent", *names: str, age_s: int = 0, valid_s: int = 3600) -> Credentials:
        pair = KeyPair.create()
        return self.realm.enroll(pair, Wanted(key=pair.key, node=node, role=role, names=names), now() - age_s, valid_s)

    def token(self, *names: str) -> JoinToken:
        return JoinToken.decode(new_token(self.realm, names))

    @asynccontextmanager
    async def joiner(self) -> AsyncGenerator[Node]:
        async with Node(identity=Identity(Credentials.load(self.realm.joiner))) as node:
            yield node

    async def join(
        self,
        node: str,
        *names: str,
        evidence: NewcomerEvidence | None = None,
        pair: KeyPair | None = None,
        through: Node | None = None,
    ) -> Credentials:
        """Enroll a newcomer once, by default with a new token."""
        pair, evidence = pair or KeyPair.create(), evidence or NewcomerEvidence(join_token=self.token())
        wanted = Wanted(key=pair.key, node=node, role="agent", names=names)
        async with AsyncExitStack() as stack:
            through = through or await stack.enter_async_context(self.joiner())
            return await join(through, Credentials.load(self.realm.joiner), pair, wanted, evidence, time.time())

    async def admitted(self, node: str, *names: str, **options: Any) -> Credentials:
        """Enroll a newcomer as soon as the realm can store it."""
        options.setdefault("pair", KeyPair.create())
        return await eventually(lambda: self.join(node, *names, **options))

    async def renew(self, held: Credentials, **options: Any) -> Credentials:
        async with self.joiner() as node:
            return await renewed(node, held, time.time(), **options)

    async def share(self) -> None:
        await eventually(lambda: share(self.realm, now()), lambda _: True)

    async def push(self, jwt: str) -> None:
        await push(self.realm, jwt, now())
        await self.share()

    async def change(self, *arguments: str) -> None:
        """Run `realm change`, again if the cluster was busy for too long, and read the changed folder."""
        command = [sys.executable, "-m", "agentbus", "realm", "change", self.realm.folder, *arguments, "--wait=15"]
        # The command must not use the developer's own broker or identity.
        personal = ("AGENTBUS_URL", "AGENTBUS_IDENTITY", "AGENTBUS_HOME")
        environment = {name: value for name, value in os.environ.items() if name not in personal}

        async def attempt() -> bool:
            async with ChildProcess.start(command, stop_s=5, cwd=ROOT, env=environment) as process:
                return await process.wait() == 0

        await eventually(attempt)
        self.realm = RealmFolder(self.realm.folder)

    async def register(self) -> RegistryFile:
        return await read_register(self.realm, now())

    async def voter_set(self) -> EpochSet | None:
        async with connect_as(self.realm, "operator", now(), 5.0) as transport:
            found = await transport.last("agentbus_plant_epochs", "plant.epochs.set")
        return Electorate("plant", lambda: self.realm.public.keys_of("enroller"), found.body).epoch if found else None

    async def until_voters(self, *nodes: str) -> EpochSet | None:
        def is_expected(epoch: EpochSet | None) -> bool:
            return epoch is not None and sorted(seat.node for seat in epoch.seats if seat.votes) == sorted(nodes)

        return await eventually(self.voter_set, is_expected)
