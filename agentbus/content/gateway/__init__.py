"""A trustless gateway of IPFS: gives public content to everybody who asks over HTTP, and nothing else to anybody.

`asked` reads a request, `blocks` finds the blocks that answer it, and `answers` makes the answer of them. `connections`
and `server` speak HTTP, with aiohttp.

Needs the extra ``web``: ``pip install 'agentbus-network[web]'``.
"""

from __future__ import annotations

from ._server import Gateway, serve

__all__ = ["Gateway", "serve"]
