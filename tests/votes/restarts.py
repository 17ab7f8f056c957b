"""Simulated histories of voters, with charter changes, restarts and slow `@enacts` methods."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from agentbus import Context, rpc
from agentbus.ledger import InBucket, Witness
from agentbus.testing import Simulation
from agentbus.votes import Charter, Clerk, Decision, Voter, enacts, propose, votes
from tests.votes.twins import KEYS, LOG, SIGNERS, Choice, charter_of

CHARTER = charter_of(4, 3)
STEPS = 12
Books = list[tuple[int, list[str]]]


def witnesses() -> dict[str, Witness]:
    return {name: Witness(InBucket(name), signer, logs=[CHARTER.log], new=True) for name, signer in SIGNERS.items()}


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
