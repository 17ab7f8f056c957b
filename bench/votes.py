"""Measure voting: the delay of a decision, its safety against twins, and the cost of verifying it.

Run ``python -m bench.votes``. The exit status is 1 if a figure misses its limit. With ``--against VERSION``, the
times of this checkout and of that version are measured alternately instead. `bench.votes_retries` repeats proposals
during failures.

The clerk, four witnesses and three voters run in one process, each with its own NATS connection. The clerk and the
witnesses sync their folders to disk. The delay lasts from the deciding vote to `@enacts`, and one hanging witness
should not increase it. In the simulation of twins, the clerk and one witness each run as two conflicting copies, and no
two decisions may share a number. Verifying a decision with 100 votes is compared with 100 bare signatures.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from hashlib import sha256
from multiprocessing import get_context
from pathlib import Path

import agentbus
from agentbus import Agent, Context, Message, Node, on_start, rpc
from agentbus.errors import AgentBusError
from agentbus.ledger import COSIGNATURE, Ed25519, Folder, InBucket, Key, Witness
from agentbus.ledger._codec import CosignReply, CosignRequest
from agentbus.observability._log_setup import configure
from agentbus.security import KeyPair
from agentbus.security._nkeys import verified
from agentbus.testing import Cluster, Simulation
from agentbus.votes import Charter, Clerk, Decision, Voter, enacts, propose, verified_decision, votes
from bench._harness.checkout import extract


class Choice(Message, package="bench.votes"):
    value: int = 0


def _seed(name: str) -> bytes:
    return sha256(name.encode()).digest()


LOG = Ed25519("bench/decisions", _seed("log"))
SIGNERS = {name: Ed25519(f"bench/{name}", _seed(name)) for name in "abcd"}
KEYS = [KeyPair(_seed(f"member {number}")) for number in range(100)]


def charter_of(members: int, needed: int) -> Charter:
    return Charter(
        "bench",
        members={f"m{number}": key.public for number, key in enumerate(KEYS[:members])},
        needed=needed,
        log=Key.of(LOG),
        witnesses={name: Key.of(signer, COSIGNATURE) for name, signer in SIGNERS.items()},
    )


class Agreeing(Voter):
    """Votes yes, and records when it votes and enacts."""

    def __init__(self, charter: Charter, key: KeyPair) -> None:
        super().__init__(charter, key)
        self.voted_s: dict[int, float] = {}
        self.history: list[tuple[int, int]] = []
        self.enacted_s: asyncio.Queue[float] = asyncio.Queue()

    @votes(Choice)
    async def opinion(self, proposal: Choice, ctx: Context) -> bool:
        self.voted_s[proposal.value] = ctx.now()
        return True

    @enacts(Choice, replay=True)
    async def record(self, decision: Decision[Choice], ctx: Context) -> None:
        self.history.append((decision.number, decision.value.value))
        self.enacted_s.put_nowait(ctx.now())


class HangingWitness(Witness):
    @rpc(CosignRequest, CosignReply)
    async def cosign(self, request: CosignRequest, ctx: Context) -> CosignReply:
        return await asyncio.Future[CosignReply]()


class TwinWitnesses(Agent):
    """Two witnesses with the key of d. Each clerk reaches another one, so d cosigns both histories."""

    def __init__(self) -> None:
        self._twins = {
            f"clerk{n}": Witness(InBucket(f"d{n}"), SIGNERS["d"], logs=[Key.of(LOG)], new=True) for n in (0, 1)
        }

    @on_start
    async def begin(self, ctx: Context) -> None:
        for twin in self._twins.values():
            await twin._begin(ctx)  # pyright: ignore[reportPrivateUsage]

    @rpc(CosignRequest, CosignReply)
    async def cosign(self, request: CosignRequest, ctx: Context) -> CosignReply:
        return await self._twins[ctx.sender].cosign(request, ctx)


async def delay_ms(url: str, folder: Path, *, hanging: bool, rounds: int) -> tuple[float, float]:
    """Return the median times until three voters have enacted a decision, from the deciding vote and from `propose`."""
    charter, realm = charter_of(4, 3), folder.name
    voters = [Agreeing(charter, key) for key in KEYS[:3]]
    delays: list[float] = []
    totals: list[float] = []
    async with AsyncExitStack() as nodes:
        for name, signer in SIGNERS.items():
            kind = HangingWitness if hanging and name == "d" else Witness
            witness = kind(Folder(folder / name), signer, logs=[charter.log])
            await nodes.enter_async_context(Node(url, realm=realm, agents={name: witness}))
        node = await nodes.enter_async_context(
            Node(url, realm=realm, agents=[Clerk(charter, Folder(folder / "log"), LOG)])
        )
        for number, voter in enumerate(voters):
            await nodes.enter_async_context(Node(url, realm=realm, agents={f"m{number}": voter}))
        for value in range(rounds):
            began_s = asyncio.get_running_loop().time()
            await propose(node, charter, Choice(value=value), key=KEYS[0])
            enacted_s = max([await voter.enacted_s.get() for voter in voters])
            delays.append(enacted_s - max(voter.voted_s[value] for voter in voters))
            totals.append(enacted_s - began_s)
    return statistics.median(delays) * 1e3, statistics.median(totals) * 1e3


def histories_of_twins(seed: int) -> list[list[tuple[int, int]]]:
    """Run the clerk and witness d twice, in a network whose partitions change, and return what each voter enacted.

    Each side has a clerk, a twin of d, a voter and a proposer. One vote suffices, so both sides accept proposals. The
    honest witnesses move between the sides, and are sometimes reachable from both.
    """
    charter = charter_of(2, 1)
    voters = [Agreeing(charter, key) for key in KEYS[:2]]

    async def proposals(node: Node, side: int) -> None:
        for value in range(3):
            with suppress(AgentBusError, TimeoutError):
                async with asyncio.timeout(3):
                    await propose(node, charter, Choice(value=10 * side + value), key=KEYS[side], deadline_s=10)

    async def scenario(sim: Simulation) -> None:
        for name in "abc":
            await sim.node(name, agents={name: Witness(InBucket(name), SIGNERS[name], logs=[charter.log], new=True)})
        await sim.node("d", agents={"d": TwinWitnesses()})
        nodes: list[Node] = []
        for side, voter in enumerate(voters):
            clerk = Clerk(charter, InBucket(f"log{side}"), LOG)
            nodes.append(await sim.node(f"side{side}", agents={f"clerk{side}": clerk, f"m{side}": voter}))
        sim.link(delay_s=(0.001, 0.02))
        sim.link("side0", "side1", loss=1.0)
        tasks = [asyncio.create_task(proposals(node, side)) for side, node in enumerate(nodes)]
        for _ in range(4):
            for name in "abc":
                hidden = sim.rng.choice((0, 1, None))
                for side in (0, 1):
                    sim.link(name, f"side{side}", delay_s=(0.001, 0.05), loss=float(side == hidden))
            await sim.sleep(sim.rng.uniform(0.2, 3.0))
        for name in "abc":
            for side in (0, 1):
                sim.link(name, f"side{side}", delay_s=(0.001, 0.05))
        await asyncio.gather(*tasks)
        await sim.sleep(2.5)
        sim.link("side0", "side1")  # Each voter can now read from both clerks.
        await sim.sleep(2.5)

    Simulation(seed=seed).run(scenario)
    return [voter.history for voter in voters]


def verification_ms() -> tuple[float, float]:
    """Return the CPU time to verify a decision with 100 votes, and to verify 100 bare signatures."""
    charter = charter_of(100, 100)

    async def scenario(sim: Simulation) -> bytes:
        witnesses = {
            name: Witness(InBucket(name), signer, logs=[charter.log], new=True) for name, signer in SIGNERS.items()
        }
        voters = {f"m{number}": Agreeing(charter, key) for number, key in enumerate(KEYS)}
        node = await sim.node("all", agents={**witnesses, "clerk": Clerk(charter, InBucket("log"), LOG), **voters})
        return bytes(await propose(node, charter, Choice(value=1), key=KEYS[0]))

    content = Simulation().run(scenario)
    signatures = [(key.key, key.sign(b"yes")) for key in KEYS]
    whole: list[float] = []
    bare: list[float] = []
    for _ in range(21):
        fresh = replace(charter)  # This copy has not computed its hash and its table of keys yet.
        began = time.process_time()
        assert len(verified_decision(content, fresh, Choice).votes) == 100
        between = time.process_time()
        assert all(verified(key, b"yes", signature) for key, signature in signatures)
        whole.append(between - began)
        bare.append(time.process_time() - between)
    return statistics.median(whole) * 1e3, statistics.median(bare) * 1e3


async def delays_ms(rounds: int) -> list[tuple[float, float]]:
    with tempfile.TemporaryDirectory() as folder:
        async with Cluster(1) as cluster:
            return [
                await delay_ms(cluster.url, Path(folder, name), hanging=name == "hanging", rounds=rounds)
                for name in ("healthy", "hanging")
            ]


def print_times(rounds: int) -> None:
    """Print the times of the agentbus in the working directory, for `compare`."""
    assert Path(agentbus.__file__).resolve().parents[1] == Path.cwd().resolve()
    configure("critical")
    began_s = time.process_time()
    healthy, hanging = asyncio.run(delays_ms(rounds))
    cpu_ms = (time.process_time() - began_s) * 1e3 / (2 * rounds)
    times = {
        "from the deciding vote to @enacts": healthy[0],
        "from the deciding vote to @enacts, one witness hangs": hanging[0],
        "from propose to @enacts": healthy[1],
        "CPU time of all agents for one decision": cpu_ms,
        "a decision with 100 votes, verified": verification_ms()[0],
    }
    print(json.dumps(times))


def compare(commit: str, rounds: int, repeats: int) -> bool:
    """Measure both versions alternately. Return False if a median exceeds the other version's slowest run."""
    root = Path(__file__).resolve().parents[1]
    command = [sys.executable, "-c", f"from bench.votes import print_times; print_times({rounds})"]
    environment = {**os.environ, "PYTHONPATH": str(root)}
    with tempfile.TemporaryDirectory() as folder:
        extract(commit, Path(folder))
        runs: dict[Path, list[dict[str, float]]] = {root: [], Path(folder): []}
        for repeat in range(repeats):
            for tree in reversed(runs) if repeat % 2 else runs:
                runs[tree].append(json.loads(subprocess.check_output(command, cwd=tree, env=environment)))
    met: list[bool] = []
    for what in runs[root][0]:
        ours, theirs = ([run[what] for run in each] for each in runs.values())
        met.append(statistics.median(ours) <= max(theirs))
        measured, reference = (
            f"{statistics.median(ms):.1f} ms, {min(ms):.1f} to {max(ms):.1f}" for ms in (ours, theirs)
        )
        print(f"{what}: {measured} ({commit}: {reference}) {'ok' if met[-1] else 'MISSED'}")
    return all(met)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=200, help="the number of simulations with twins")
    parser.add_argument("--rounds", type=int, default=40, help="the number of decisions whose delay is measured")
    parser.add_argument("--against", metavar="VERSION", help="compare the times with those of this version")
    parser.add_argument("--repeats", type=int, default=5, help="the number of runs of each version, with --against")
    arguments = parser.parse_args()
    if arguments.against:
        return 0 if compare(arguments.against, arguments.rounds, arguments.repeats) else 1
    configure("critical")
    met: list[bool] = []

    def show(what: str, measured: str, reference: str, required: str, ok: bool) -> None:
        met.append(ok)
        print(
            f"{what}: {measured} (reference: {reference}; required: {required}) {'ok' if ok else 'MISSED'}", flush=True
        )

    for case, (delay, _) in zip(
        ("four witnesses", "one of four hangs"), asyncio.run(delays_ms(arguments.rounds)), strict=True
    ):
        what = f"from the deciding vote to @enacts, {case}"
        show(what, f"median {delay:.0f} ms", "90 ms for the cosignatures", "<= 250 ms", delay <= 250)
    with ProcessPoolExecutor(mp_context=get_context("spawn"), initializer=configure, initargs=("critical",)) as pool:
        simulated = pool.map(histories_of_twins, range(arguments.seeds))
        runs = [{entry for history in histories for entry in history} for histories in simulated]
    conflicts = sum(len(run) - len({number for number, _ in run}) for run in runs)
    measured = f"{conflicts} among {sum(map(len, runs))} decisions"
    show(f"two decisions under one number, {len(runs)} seeds with twins", measured, "none", "none", not conflicts)
    whole, bare = verification_ms()
    measured, reference = f"{whole:.1f} ms, {whole / bare:.2f}x", f"100 bare signatures in {bare:.1f} ms"
    show("a decision with 100 votes, verified", measured, reference, "<= 3x", whole <= 3 * bare)
    return 0 if all(met) else 1


if __name__ == "__main__":
    sys.exit(main())
