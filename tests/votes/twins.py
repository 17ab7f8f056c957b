"""A simulation in which the clerk and one witness each run as two conflicting copies."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from hashlib import sha256

from agentbus import Agent, Context, Message, Node, on_start, rpc
from agentbus.errors import AgentBusError
from agentbus.ledger import COSIGNATURE, Ed25519, InBucket, Key, Witness
from agentbus.ledger._codec import CosignReply, CosignRequest
from agentbus.security import KeyPair
from agentbus.testing import Simulation
from agentbus.votes import Charter, Clerk, Decision, Voter, enacts, propose, votes


class Choice(Message, package="tests.twins"):
    value: int = 0


def _seed(name: str) -> bytes:
    return sha256(name.encode()).digest()


LOG = Ed25519("twins/decisions", _seed("log"))
SIGNERS = {name: Ed25519(f"twins/{name}", _seed(name)) for name in "abcd"}
KEYS = [KeyPair(_seed(f"member {number}")) for number in range(9)]


def charter_of(members: int, needed: int) -> Charter:
    return Charter(
        "twins",
        members={f"m{number}": key.public for number, key in enumerate(KEYS[:members])},
        needed=needed,
        log=Key.of(LOG),
        witnesses={name: Key.of(signer, COSIGNATURE) for name, signer in SIGNERS.items()},
    )


class Agreeing(Voter):
    """Votes yes, and records what it enacts."""

    def __init__(self, charter: Charter, key: KeyPair) -> None:
        super().__init__(charter, key)
        self.history: list[tuple[int, int]] = []

    @votes(Choice)
    async def opinion(self, proposal: Choice, ctx: Context) -> bool:
        return True

    @enacts(Choice, replay=True)
    async def record(self, decision: Decision[Choice], ctx: Context) -> None:
        self.history.append((decision.number, decision.value.value))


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
