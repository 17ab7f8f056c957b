"""Store a decision log: ``python -m tests.released.council NATS_URL COUNT``. `check_votes` continues the log."""

import asyncio
import sys
from inspect import signature

from agentbus import Message, Node
from agentbus.ledger import COSIGNATURE, Ed25519, Folder, Key, Witness
from agentbus.security import KeyPair
from agentbus.votes import Charter, Clerk, Voter, enacts, propose, votes

from .facts import finish

KEYS = {name: KeyPair(name.encode().ljust(32)) for name in ("north", "south")}
LOG, WITNESS = (Ed25519(f"council/{name}", name.encode().ljust(32)) for name in ("log", "witness"))
CHARTER = Charter(
    "council",
    members={name: key.public for name, key in KEYS.items()},
    needed=2,
    log=Key.of(LOG),
    witnesses={"witness": Key.of(WITNESS, COSIGNATURE)},
)
REPLAY = {"replay": True} if "replay" in signature(enacts).parameters else {}
"""A release also runs this program, and may lack the argument."""


class Motion(Message, package="council"):
    text: str


class Member(Voter):
    def __init__(self, name, report):
        super().__init__(CHARTER, KEYS[name])
        self.report = report

    @votes(Motion)
    @votes(Charter)
    async def agree(self, proposal, ctx):
        return True

    @enacts(Motion, **REPLAY)
    async def note(self, decision, ctx):
        self.report([decision.number, decision.id, decision.value.text])


def agents(report):
    """Return all agents of the council. `report` receives each decision that the voter north enacts."""
    return {
        "witness": Witness(Folder("witness"), WITNESS, logs=[CHARTER.log]),
        "clerk": Clerk(CHARTER, Folder("log"), LOG),
        "north": Member("north", report),
        "south": Member("south", lambda _: None),
    }


async def move(node, text):
    """Propose a motion whose id is its text, and return the number of its decision."""
    return (await propose(node, CHARTER, Motion(text=text), key=KEYS["north"], id=text)).number


async def store(url, count):
    enacted = asyncio.Queue()
    decisions = []
    async with Node(url, agents=agents(enacted.put_nowait)) as node:
        for number in range(int(count)):
            await move(node, str(number))
            decisions.append(await enacted.get())
    finish(decisions=decisions)


if __name__ == "__main__":
    asyncio.run(store(*sys.argv[1:]))
