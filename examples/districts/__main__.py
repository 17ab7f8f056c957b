"""Four districts learn a model, try it on their own data, and vote. One district's vote then rolls all of them back."""

from __future__ import annotations

import asyncio
import tempfile
from pathlib import Path
from statistics import fmean

from agentbus import Node
from agentbus.ledger import COSIGNATURE, Ed25519, Folder, Key, Witness
from agentbus.security import KeyPair
from agentbus.votes import Charter, Clerk, propose

from .district import District, Rollback, Train, UseModel

URL = "memory://districts"
NAMES = ("north", "east", "south", "west")


async def main(folder: Path) -> None:
    keys = {name: KeyPair.create() for name in NAMES}
    log_key = Ed25519("city/decisions")
    signers = {f"{name}-witness": Ed25519(f"city/{name}") for name in NAMES}
    charter = Charter(
        "city",
        members={name: key.public for name, key in keys.items()},
        needed=3,
        needed_for={"city.Rollback": 1},
        log=Key.of(log_key),
        witnesses={name: Key.of(signer, COSIGNATURE) for name, signer in signers.items()},
    )
    witnesses = {
        name: Witness(Folder(folder / name), signer, logs=[charter.log], new=True) for name, signer in signers.items()
    }
    districts = {name: District(charter, keys[name], seed) for seed, name in enumerate(NAMES)}

    async with (
        Node(URL, agents=witnesses),
        Node(URL, agents=[Clerk(charter, Folder(folder / "decisions"), log_key)]),
        Node(URL, agents=districts) as node,
    ):

        async def decide(what: str, value: UseModel | Rollback, by: str) -> None:
            decision = await propose(node, charter, value, key=keys[by], deadline_s=60)
            yes = sum(decision.votes.values())
            outcome = f"accepted as decision {decision.number}, yes votes: {yes}" if decision.accepted else "rejected"
            print(f"{by} proposes {what}: {outcome}")
            while any(district.enacted < decision.number for district in districts.values()):  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            print("  versions in use:", *(district.models[-1].version for district in districts.values()))

        fits = [await node.request(Train(), UseModel, to=name) for name in NAMES]
        slope, intercept = fmean(fit.slope for fit in fits), fmean(fit.intercept for fit in fits)
        await decide("the average of all models", UseModel(version=1, slope=slope, intercept=intercept), "north")
        await decide("a model with a wrong sign", UseModel(version=2, slope=-slope, intercept=intercept), "east")
        print("west has insulated its houses, so version 1 predicts its demand badly")
        districts["west"].measure(slope=-0.5)
        await decide("to roll back version 1", Rollback(version=1), "west")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as place:
        asyncio.run(main(Path(place)))
