"""Gateways between agents and the protocols of other programs: MCP, A2A, OpenAI's chat API and plain HTTP.

* `Gateway` is an agent that serves other agents to the clients of these protocols.

This package needs the ``gateways`` extra: ``pip install 'agentbus-network[gateways]'``.
"""

from __future__ import annotations

from importlib.util import find_spec

from ..errors import ConfigurationError

if not all(map(find_spec, ("a2a", "mcp", "openai", "starlette", "uvicorn"))):
    raise ConfigurationError("gateways need the SDKs of MCP and A2A. Run: pip install 'agentbus-network[gateways]'")

from ._gateway import Gateway

__all__ = ["Gateway"]
