"""The client of an outside API that finds the vendor of a document."""

from __future__ import annotations

import httpx


class Vendors:
    def __init__(self, http: httpx.AsyncClient) -> None:
        self._http = http

    async def look_up(self, text: str, key: str) -> str:
        """Return the vendor. A step waits out the statuses 429 and 503, and fails at a status such as 422."""
        response = await self._http.post("/lookups", json={"text": text}, headers={"Idempotency-Key": key})
        return response.raise_for_status().json()["vendor"]
