"""Four members, four witnesses and a clerk, for the tests of voting."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from hashlib import sha256

from agentbus import Message
from agentbus.ledger import COSIGNATURE, Ed25519, InBucket, Key, Witness
from agentbus.security import KeyPair
from agentbus.votes import Charter, Clerk, Voter, enacts, votes
from agentbus.votes._ballots import Ballot
from agentbus.votes._charter import type_name_of
from agentbus.votes._client import ClerkClient
from agentbus.votes._codec import ClerkRequest


class Use(Message, package="votetest"):
    version: int = 0


class Undo(Message, package="votetest"):
    version: int = 0


def seed(name):
    return sha256(name.encode()).digest()


KEYS = {name: KeyPair(seed(name)) for name in ("north", "east", "south", "west", "new")}
NAMES = ("north", "east", "south", "west")
LOG = Ed25519("city/decisions", seed("log"))
SIGNERS = {name: Ed25519(f"city/{name}", seed(name)) for name in ("w1", "w2", "w3", "w4")}
CHARTER = Charter(
    "city",
    members={name: KEYS[name].public for name in NAMES},
    needed=3,
    log=Key.of(LOG),
    witnesses={name: Key.of(signer, COSIGNATURE) for name, signer in SIGNERS.items()},
    needed_for={"votetest.Undo": 1},
)
WITHOUT_WEST = replace(CHARTER, members={name: KEYS[name].public for name in ("north", "east", "south", "new")})


class Member(Voter):
    """Votes yes on versions below 100 and no below 200, and casts no vote on the others."""

    def __init__(self, name, charter=CHARTER):
        super().__init__(charter, KEYS[name])
        self.seen = []
        self.asked = []

    @votes(Use)
    @votes(Undo)
    async def opinion(self, proposal, ctx):
        self.asked.append(proposal.version)
        return None if proposal.version >= 200 else proposal.version < 100

    @votes(Charter)
    async def amend(self, proposal, ctx):
        return True

    @enacts(Use, replay=True)
    async def use(self, decision, ctx):
        self.seen.append((decision.number, decision.value.version))


def witnesses(store=InBucket):
    return {name: Witness(store(name), signer, logs=[Key.of(LOG)], new=True) for name, signer in SIGNERS.items()}


def clerk(charter=CHARTER):
    return Clerk(charter, InBucket("decisions"), LOG)


async def city(sim, names=NAMES):
    """Start the nodes of a city, and return a node without agents and the voters."""
    for name, witness in witnesses().items():
        await sim.node(name, agents={name: witness})
    await sim.node("clerk", agents=[clerk()])
    members = {name: Member(name) for name in names}
    for name, member in members.items():
        await sim.node(name, agents={name: member})
    return await sim.node("hall"), members


def ballot(value, deadline_us=1 << 62, charter=CHARTER, by="north"):
    payload = bytes(value) if isinstance(value, Charter) else value.SerializeToString()
    return Ballot.create(charter, type_name_of(type(value)), payload, deadline_us, b"nonce", KEYS[by])


async def submit(node, proposed):
    await ClerkClient(node, CHARTER, 60).ask(ClerkRequest(propose=proposed.proposal))
    return proposed


async def cast(node, proposed, name, yes=True):
    await ClerkClient(node, CHARTER, 60).cast(proposed, proposed.vote(yes, KEYS[name]))


async def only_open(node):
    while True:
        for stored in (await ClerkClient(node, CHARTER, 60).open_proposals())[1].values():
            return Ballot(stored.proposal)
        await asyncio.sleep(0.01)
