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


async def enroll_all_at_once(token: JoinToken, count: int) -> float:
    with tempfile.TemporaryDirectory() as folder:
        files = [Path(folder, f"newcomer-{number}.id") for number in range(count)]
        start_s = time.monotonic()
        await asyncio.gather(*(enroll_by_token(token, file, ["greeter"], None) for file in files))
        return time.monotonic() - start_s


if __name__ == "__main__":
    print(asyncio.run(enroll_all_at_once(JoinToken.decode(os.environ["AGENTBUS_JOIN"]), int(sys.argv[1]))))
