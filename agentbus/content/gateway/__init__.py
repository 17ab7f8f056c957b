"""A trustless IPFS gateway, which serves public content over HTTP.

`_request_parsing` parses a request, `_path_resolution` finds its blocks, and `_response` builds the response. `_server`
runs the HTTP server.

It needs the extra ``web``: ``pip install "agentbus-network[web]"``.
"""

from __future__ import annotations

from ._server import Gateway, serve

__all__ = ["Gateway", "serve"]
