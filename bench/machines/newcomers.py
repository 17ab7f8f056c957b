"""Enroll many nodes with the token in ``AGENTBUS_JOIN``, and print how many seconds that took.

Each newcomer does what ``agentbus run`` does. It creates a key, opens its own connection, and stores its identity. All
newcomers share one process, so the time does not include the start of Python.
"""

from __future__ import annotations

import asyncio
import os
import sys
import tempfile
import time
from pathlib import Path

from agentbus.security._token_enrolment import enroll_by_token
from agentbus.security.realm._join_token import JoinToken

AT_ONCE = 10
"""With many more connections at once, this process would miss the deadlines of its own TLS handshakes."""


async def enroll_all(token: JoinToken, count: int) -> float:
    places = asyncio.Semaphore(AT_ONCE)

    async def enroll(file: Path) -> None:
        async with places:
            await enroll_by_token(token, file, ["greeter"], None)

    with tempfile.TemporaryDirectory() as folder:
        start_s = time.monotonic()
        await asyncio.gather(*(enroll(Path(folder, f"newcomer-{number}.id")) for number in range(count)))
        return time.monotonic() - start_s


if __name__ == "__main__":
    print(asyncio.run(enroll_all(JoinToken.decode(os.environ["AGENTBUS_JOIN"]), int(sys.argv[1]))))
