"""The client of an outside API that finds the vendor of a document."""

from __future__ import annotations

import asyncio
import math

import httpx

from agentbus.detection import Alarms

CALLS_PER_S = 10
"""The rate that the API allows for the whole service."""


class Vendors:
    """Calls the API, and passes the duration of each call to `alarms`."""

    def __init__(self, http: httpx.AsyncClient, alarms: Alarms) -> None:
        self._http = http
        self._alarms = alarms
        alarms.watch("lookup_s", silent_s=math.inf)  # A time without documents is no incident.

    async def look_up(self, text: str, key: str) -> str:
        """Return the vendor. A step waits out the statuses 429 and 503, and fails at a status such as 422."""
        now = asyncio.get_running_loop().time
        started_s = now()
        response = await self._http.post("/lookups", json={"text": text}, headers={"Idempotency-Key": key})
        self._alarms.observe("lookup_s", now() - started_s)
        return response.raise_for_status().json()["vendor"]
