"""Searches 2,000 generated proteins for a relative of a query. Three providers do the work, and one of them cheats."""

from __future__ import annotations

import asyncio
import tempfile
from pathlib import Path
from random import Random

from agentbus import Context, Node, on_start
from agentbus.hire import Outcome, Provider, compute
from agentbus.market import EscrowClient, EscrowLedger

from . import build, random_protein

URL = "memory://alignment"
PROTEINS, PER_CHUNK, RELATIVE = 2000, 25, 1234


class Honest(Provider):
    @on_start
    async def open_account(self, ctx: Context) -> None:
        await EscrowClient(ctx).open(f"{ctx.me}-opens", ctx.me)


class Cheat(Honest):
    async def execute(self, program: bytes, chunk: bytes, fuel: int, memory: int, ctx: Context, **_: bool) -> Outcome:
        return Outcome(b"0\n" * PER_CHUNK)


async def main(program: Path) -> None:
    rng = Random(1)
    query = random_protein(rng, 400)
    proteins = [random_protein(rng, 400) for _ in range(PROTEINS)]
    proteins[RELATIVE] = query[:150] + random_protein(rng, 30) + query[170:]
    chunks = [b"\n".join([query, *proteins[at : at + PER_CHUNK]]) for at in range(0, PROTEINS, PER_CHUNK)]

    store = program.with_name("content")
    providers = {"ada": Honest(price=10), "bob": Honest(price=10), "eve": Cheat(price=8)}
    async with (
        Node(URL, name="bank", agents=[EscrowLedger(issuer="bank")]) as bank,
        Node(URL, agents=providers, content=store),
        Node(URL, name="lab", content=store) as lab,
    ):
        await EscrowClient(lab).open("lab-opens", "lab")
        await EscrowClient(bank).transfer("lab-pays-in", "bank", "lab", 10_000)
        job = await compute(lab, await lab.content.put(program), chunks, limit=5000, providers=providers)
        scores = [int(line) for result in job.results for line in result.split()]
        print(f"best match: protein {scores.index(max(scores))}, with a score of {max(scores)}")
        print(f"{len(chunks)} chunks took {job.runs} runs and cost {job.paid} ticks")
        for name in job.cheats:
            print(f"{name} cheated and earned {await EscrowClient(lab).balance(name)} ticks")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(main(build(Path(folder, "align.wasm"))))
