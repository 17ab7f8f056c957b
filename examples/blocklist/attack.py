"""Generates login records, and replays them at gateways of which three lie."""

from __future__ import annotations

import asyncio
import random
import time
from collections import Counter
from contextlib import AsyncExitStack

from agentbus import Node

from .gateway import LOCAL_THRESHOLD, MAX_LIARS, SHARED_THRESHOLD, Gateway, Login, trimmed_sum

NAMES = [f"gateway-{number}" for number in range(1, 13)]
LIARS = NAMES[-MAX_LIARS:]
GUESSER, VICTIM = "203.0.113.66", "198.51.100.1"
PAUSE_S = 0.02
"""The time between two logins."""


class Liar(Gateway):
    """Hides the guesser, and accuses an innocent address."""

    def claimed_counts(self) -> dict[str, int]:
        return {VICTIM: 1_000_000}


def records(seed: int, spread: int) -> list[tuple[str, Login]]:
    """Return logins and their gateways. The guesser stays just below the local threshold at `spread` gateways."""
    rng = random.Random(seed)
    logins = [(name, Login(address=GUESSER, correct=False)) for name in NAMES[:spread] * (LOCAL_THRESHOLD - 1)]
    for _ in range(100):  # Users mistype one password in ten.
        user = f"198.51.100.{rng.randint(1, 50)}"
        logins.append((rng.choice(NAMES), Login(address=user, correct=rng.random() > 0.1)))
    rng.shuffle(logins)
    return [(NAMES[0], Login(address=VICTIM, correct=False)), *logins]


async def replay(url: str | None, logins: list[tuple[str, Login]], *, share: bool) -> dict[str, float]:
    """Send the logins to twelve gateways, each on its own node, and return the figures."""
    gateways = {name: (Liar if name in LIARS else Gateway)(NAMES if share else []) for name in NAMES}
    guesses: Counter[str] = Counter()
    detectable_at = None  # The time of the guess that brings the shared sum to its threshold.
    async with AsyncExitStack() as stack:
        for name, gateway in gateways.items():
            await stack.enter_async_context(Node(url, realm="blocklist", agents={name: gateway}))
        client = await stack.enter_async_context(Node(url, realm="blocklist"))
        for name, login in logins:
            sent_at = time.time()
            verdict = await client.request(Gateway.log_in, login, to=name)
            if login.address == GUESSER and not verdict.blocked:
                guesses[name] += 1
                honest_counts = [guesses[each] for each in NAMES if each not in LIARS]
                if detectable_at is None and trimmed_sum(honest_counts) >= SHARED_THRESHOLD:
                    detectable_at = sent_at
            await asyncio.sleep(PAUSE_S if share else 0)  # Without reports, the pace does not matter.
        await asyncio.sleep(1.0 if share else 0)  # The last reports are on their way.
    blocks = [gateway.blocked_at[GUESSER] for gateway in gateways.values() if GUESSER in gateway.blocked_at]
    innocent = {address for gateway in gateways.values() for address in gateway.blocked_at} - {GUESSER}
    figures: dict[str, float] = {
        "guesses let through": guesses.total(),
        "gateways that block": len(blocks),
        "innocent blocked": len(innocent),
    }
    if detectable_at is not None and len(blocks) == len(NAMES):
        figures["blocked everywhere after, s"] = max(blocks) - detectable_at
    return figures
