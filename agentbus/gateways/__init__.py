"""Gateways between agents and the protocols of other programs: MCP, A2A, OpenAI's chat API and plain HTTP.

* `Gateway` is an agent that serves other agents to the clients of these protocols.
* `McpTools` and `A2aAgent` are agents that stand for an external MCP server and an external A2A agent.

This package needs the ``gateways`` extra: ``pip install "agentbus-network[gateways]"``.

In a checkout of the repository, ``make gateways`` tests the gateway with nginx, an OIDC provider, schemathesis, and the
ten scenarios of MCP's conformance suite for servers whose tools return text.

A gateway for another protocol needs only public methods of its `Context`. `Node` has the same methods, except for
`speaking_as`.

Each protocol has its own module, which receives a `Frontend` object from `_gateway`. `_admission` identifies the
caller, `_calls` sends every request, and `_endings` maps a request's three endings to each protocol.
"""

from __future__ import annotations

import os
from importlib.util import find_spec

from ..errors import ConfigurationError

if not all(map(find_spec, ("a2a", "mcp", "nkeys", "openai", "starlette", "uvicorn"))):
    raise ConfigurationError('gateways need the SDKs of MCP and A2A. Run: pip install "agentbus-network[gateways]"')

# The A2A SDK reads this when it is imported. Its own tracing is deprecated, and warns if OpenTelemetry is installed.
os.environ.setdefault("OTEL_INSTRUMENTATION_A2A_SDK_ENABLED", "false")

from ._a2a_agent import A2aAgent
from ._gateway import Gateway
from ._mcp_tools import McpTools

__all__ = ["A2aAgent", "Gateway", "McpTools"]
