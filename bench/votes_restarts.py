"""Measure restarts in voting: whether all voters end with one state, and how long a long log delays clerks and voters.

Run ``python -m bench.votes_restarts``. With ``--against VERSION``, that version runs the same histories. The
exit status is 1 if a figure misses its limit.

The histories are simulated, with charter changes, restarts and slow `@enacts` methods. The clerks are killed on three
servers with identities.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import AsyncExitStack
from dataclasses import replace
from hashlib import sha256
from itertools import count
from pathlib import Path

from agentbus import Context, Node, rpc
from agentbus.ledger import Folder, InBucket, Kind, Log, Record, Witness
from agentbus.ledger._codec import write_record
from agentbus.ledger._log_store import ATTACHED, attachment_path
from agentbus.observability._log_setup import configure
from agentbus.security import Credentials, Identity
from agentbus.security.realm import Layout, create
from agentbus.testing import Simulation
from agentbus.votes import Charter, Clerk, Decision, Voter, enacts, propose, votes
from agentbus.votes._ballots import Ballot, nonce_for
from agentbus.votes._client import ClerkClient
from agentbus.votes._codec import RECORD_TYPE, ClerkRequest, ProposalWithVotes
from bench._harness.checkout import extract
from bench.votes import KEYS, LOG, SIGNERS, Agreeing, Choice, charter_of

ROOT = Path(__file__).resolve().parents[1]
ENVIRONMENT = {**os.environ, "PYTHONPATH": str(ROOT)}
CHARTER = charter_of(4, 3)
STEPS = 12
Books = list[tuple[int, list[str]]]


def witnesses(folder: Path | None = None) -> dict[str, Witness]:
    return {
        name: Witness(Folder(folder / name) if folder else InBucket(name), signer, logs=[CHARTER.log], new=True)
        for name, signer in SIGNERS.items()
    }


def shared_store() -> InBucket:
    return InBucket("log", under="clerk")


def command(call: str) -> list[str]:
    """Return the command that calls a function of this module with the agentbus in the working directory."""
    return [sys.executable, "-c", f"from bench.votes_restarts import *; configure('critical'); {call}"]


class Bookkeeper(Voter):
    """Slowly records the members at each decision. With `saved`, it continues from the state of that voter."""

    def __init__(self, number: int, saved: Bookkeeper | None = None) -> None:
        super().__init__(charter_of(4, 2), KEYS[number])
        self.books: Books = []
        if saved:
            self.books, self.enacted, self.enacted_root = list(saved.books), saved.enacted, saved.enacted_root

    @votes(Choice)
    async def agree(self, proposal: Choice, ctx: Context) -> bool:
        return True

    @votes(Charter)
    async def amend(self, proposal: Charter, ctx: Context) -> bool:
        return True

    @enacts(Choice, replay=True)
    async def book(self, decision: Decision[Choice], ctx: Context) -> None:
        await asyncio.sleep(ctx.rng.choice((0.0, 0.05, 1.0)))
        self.books.append((decision.number, sorted(self.charter.members)))

    @rpc(Choice, Choice)
    async def position(self, request: Choice, ctx: Context) -> Choice:
        return Choice(value=self.enacted)


def history(seed: int) -> tuple[bool, int]:
    """Return whether any voter ends with a wrong state, and how many restarted voters answered from an old state."""

    async def scenario(sim: Simulation) -> tuple[bool, int]:
        charter, outdated = charter_of(4, 2), 0
        expected: Books = []
        hall = await sim.node("hall", agents={**witnesses(), "clerk": Clerk(charter, InBucket("log"), LOG)})
        voters = [Bookkeeper(number) for number in range(3)]
        nodes = [await sim.node(f"m{number}", agents={f"m{number}": voter}) for number, voter in enumerate(voters)]
        for step in range(STEPS):
            if sim.rng.random() < 0.3:
                new = replace(charter, members=charter_of(sim.rng.randint(3, 9), 2).members)
                assert await propose(hall, charter, new, key=KEYS[0])
                charter = new
            else:
                assert await propose(hall, charter, Choice(value=step), key=KEYS[0])
                expected.append((step, sorted(charter.members)))
            if sim.rng.random() < 0.3:
                number = sim.rng.randrange(3)
                await sim.rng.choice((nodes[number].stop, nodes[number].abort))()
                voters[number] = Bookkeeper(number, sim.rng.choice((None, voters[number])))
                nodes[number] = await sim.node(f"restart{step}", agents={f"m{number}": voters[number]})
                if sim.rng.random() < 0.5:
                    outdated += (await hall.request(Choice(), Choice, to=f"m{number}")).value < step
        await sim.until(lambda: all(voter.enacted == STEPS - 1 for voter in voters))
        await sim.sleep(1)
        return any((voter.books, voter.charter) != (expected, charter) for voter in voters), outdated

    return Simulation(seed=seed).run(scenario)


def histories(name: str, tree: Path, seeds: int) -> bool:
    call = command(f"print(json.dumps([history(seed) for seed in range({seeds})]))")
    results = json.loads(subprocess.check_output(call, cwd=tree, env=ENVIRONMENT))
    wrong, outdated = (sum(column) for column in zip(*results, strict=True))
    print(f"{name}: a voter's state is wrong in {wrong} of {seeds} histories; {outdated} outdated answers", flush=True)
    return not (wrong or outdated)


def ballot_for(number: int) -> Ballot:
    payload = Choice(value=number).SerializeToString()
    return Ballot.create(CHARTER, "bench.votes.Choice", payload, 1 << 62, nonce_for(f"choice-{number}"), KEYS[0])


async def write_log(node: Node, decisions: int) -> None:
    """Store a log without an index, in which each decision has a chosen id and three votes."""
    store = shared_store()
    await store.open(node)
    await (log := Log(store, LOG)).open()
    facts = Record(at_us=1, kind=Kind.DECIDED, agent="clerk", subject=ATTACHED, type=RECORD_TYPE)
    for first in range(0, decisions, 256):
        contents = [
            ProposalWithVotes(proposal=one.proposal, votes=[one.vote(True, k) for k in KEYS[:3]]).SerializeToString()
            for one in map(ballot_for, range(first, min(first + 256, decisions)))
        ]
        await store.put([(attachment_path(sha256(content).digest()), content) for content in contents])
        records = [write_record(facts, len(content), sha256(content).digest()) for content in contents]
        # A clerk leaves partial tiles behind for each record of the last bundle.
        for batch in [records] if len(records) == 256 else [[record] for record in records]:
            await log.append(batch)
            await log.seal()
    await store.close()


async def host_clerk(identity: str) -> None:
    async with Node(identity=Identity(Credentials.load(identity)), agents=[Clerk(CHARTER, shared_store(), LOG)]):
        print("started", flush=True)
        await asyncio.to_thread(sys.stdin.read)


async def decide(node: Node, number: int) -> float:
    """Return the seconds until a new proposal is decided and cosigned."""
    began_s, ballot, clerk = time.monotonic(), ballot_for(number), ClerkClient(node, CHARTER, 60 + number / 100)
    while not (await clerk.ask(ClerkRequest(propose_once=ballot.proposal))).state:  # noqa: ASYNC110
        await asyncio.sleep(0.05)
    for key in KEYS[:3]:
        await clerk.cast(ballot, ballot.vote(True, key))
    while not (records := (await clerk.ask(ClerkRequest(outcome=ballot.id))).records):  # noqa: ASYNC110
        await asyncio.sleep(0.05)
    assert records[0].number == number
    return time.monotonic() - began_s


async def takeovers(decisions: int, folder: Path) -> bool:
    """Kill one clerk after another, on three servers with identities."""
    from harness.machine_fleet import Fleet  # An earlier release cannot import this module.
    from harness.nats_server import free_port

    layout = Layout(realm="bench", buckets=dict.fromkeys(("checkpoints", "log"), ("{agent}.>",)))
    ports, numbers = [free_port() for _ in range(6)], count()
    realm = create(folder / "realm", layout, now_s=int(time.time()), ports=ports, servers=3)
    fleet = Fleet(folder, realm=realm)
    async with fleet, AsyncExitStack() as processes:
        await fleet.start()
        await fleet.admitted("first")
        identity = Identity(fleet.by_hand("hall", "agent", "clerk", "voter", *SIGNERS))
        node = await processes.enter_async_context(Node(identity=identity, agents=witnesses(folder)))

        async def start_clerk() -> asyncio.subprocess.Process:
            file = folder / f"office-{next(numbers)}"
            fleet.by_hand(file.name, "agent", "clerk").save(file)
            call, pipe = command(f"asyncio.run(host_clerk({str(file)!r}))"), subprocess.PIPE
            process = await asyncio.create_subprocess_exec(*call, cwd=ROOT, env=ENVIRONMENT, stdin=pipe, stdout=pipe)
            processes.push_async_callback(process.wait)
            processes.callback(lambda: process.returncode is None and process.kill())
            assert process.stdout is not None
            assert await process.stdout.readline()
            return process

        await write_log(node, decisions)
        active = await start_clerk()
        print(f"first start with {decisions} decisions and no index: {await decide(node, decisions):.1f} s", flush=True)
        began_s, voter = time.monotonic(), Agreeing(CHARTER, KEYS[9])
        await node.add(voter, name="voter")
        for _ in range(sample := min(decisions, 2000)):
            await voter.enacted_s.get()
        print(f"start of a voter, first {sample} decisions: {time.monotonic() - began_s:.1f} s", flush=True)
        await node.remove("voter")
        met = True
        for number, age_s in enumerate((5, 5, 0, 0), decisions + 1):
            standby = await start_clerk()
            await asyncio.sleep(age_s)
            active.kill()
            active, took_s = standby, await decide(node, number)
            print(f"from the kill to a decision, standby started {age_s} s earlier: {took_s:.1f} s", flush=True)
            met &= took_s <= 5
        return met


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=200, help="the number of histories; 0 skips them")
    parser.add_argument("--decisions", type=int, default=20_000, help="the length of the log; 0 skips the takeovers")
    parser.add_argument("--against", metavar="VERSION", help="also run the histories with this version")
    arguments = parser.parse_args()
    configure("critical")
    met = True
    with tempfile.TemporaryDirectory() as folder:
        reference: dict[str, Path] = {}
        if arguments.against:
            extract(arguments.against, Path(folder))
            reference[arguments.against] = Path(folder)
        if arguments.seeds:
            met &= histories("this version", ROOT, arguments.seeds)
            for name, tree in reference.items():
                histories(name, tree, arguments.seeds)
        if arguments.decisions:
            met &= asyncio.run(takeovers(arguments.decisions, Path(folder)))
    print("ok" if met else "MISSED: all states must be right, and a takeover may take 5 s")
    return 0 if met else 1


if __name__ == "__main__":
    sys.exit(main())
