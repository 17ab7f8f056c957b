"""What the gateway gives to the module of each protocol.

Such a module has an async context manager that takes a `Frontend` and yields routes. The routes see only requests
that have a valid key, are within the client's rate, and have passed the checks of `agentbus._web`. An `AgentBusError`
or an `HTTPException` from a route becomes a JSON error with its status.
"""

from __future__ import annotations

from dataclasses import dataclass

from starlette.exceptions import HTTPException
from starlette.requests import HTTPConnection

from ..agents._handler_context import Context
from ..conversations.sessions._open_and_list import BUCKET, BUCKET_BYTES
from ..messaging._site_placement import site_of
from ..storage import Bucket
from ._catalog import Catalog, CatalogEntry
from ._clients import Client


def client_of(request: HTTPConnection) -> Client:
    return request.scope["user"]


def trace_of(request: HTTPConnection) -> str:
    return request.headers.get("traceparent", "")


@dataclass(frozen=True, slots=True)
class Frontend:
    """The shared parts of one running gateway.

    Attributes:
        ctx: The gateway's own context.
        catalog: What the served agents offer.
        public_url: The address that clients use, or an empty string if they connect directly.
        needs_key: Whether the gateway has a clients file.
    """

    ctx: Context
    catalog: Catalog
    public_url: str
    needs_key: bool

    def base_url(self, request: HTTPConnection) -> str:
        """The gateway's address for this client, without a final slash."""
        return self.public_url or f"{request.scope['scheme']}://{request.headers['host']}"

    async def entry(self, request: HTTPConnection, agent: str) -> CatalogEntry:
        """Describe an agent. An agent that the client may not use has status 404, like one that does not exist."""
        allowed = client_of(request).agents
        if agent not in allowed:
            raise HTTPException(404, f"there is no agent {agent[:100]!r}. You may use: {', '.join(allowed) or 'none'}")
        return await self.catalog.get(agent)

    async def bucket(self) -> Bucket:
        """Open the bucket in which the gateway may write keys that start with its name. Keep the result."""
        return await Bucket.open(
            self.ctx.transport, BUCKET, realm=self.ctx.realm, max_bytes=BUCKET_BYTES, site=site_of(self.ctx.transport)
        )
