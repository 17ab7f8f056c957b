"""Hosts a voter, and optionally the clerk, with the agentbus on the path: ``council.py URL MEMBER [clerk]``.

The program prints its package's folder, and then each decision that its voter enacts. Each line of its input is
proposed. It ends when its input is closed.
"""

import asyncio
import json
import sys

import agentbus
from agentbus import Message, Node
from agentbus.ledger import COSIGNATURE, Ed25519, Folder, Key, Witness
from agentbus.security import KeyPair
from agentbus.votes import Charter, Clerk, Voter, enacts, propose, votes

KEYS = {name: KeyPair(name.encode().ljust(32)) for name in ("old", "new")}
LOG, WITNESS = (Ed25519(f"council/{name}", name.encode().ljust(32)) for name in ("log", "witness"))
CHARTER = Charter(
    "council",
    members={name: key.public for name, key in KEYS.items()},
    needed=2,
    log=Key.of(LOG),
    witnesses={"witness": Key.of(WITNESS, COSIGNATURE)},
)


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

    @enacts(Motion)
    async def note(self, decision, ctx):
        self.report([decision.number, decision.id, decision.value.text])


def office(folder):
    witness = Witness(Folder(f"{folder}/witness"), WITNESS, logs=[CHARTER.log])
    return {"witness": witness, "clerk": Clerk(CHARTER, Folder(f"{folder}/log"), LOG)}


def report(value):
    print(json.dumps(value), flush=True)  # noqa: T201


async def main(url, name, clerk=""):
    report(agentbus.__path__[0])
    member = Member(name, report)
    async with Node(url, agents={name: member, **(office(".") if clerk else {})}) as node:
        while line := await asyncio.to_thread(sys.stdin.readline):
            await propose(node, member.charter, Motion(text=line.strip()), key=member.key)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
