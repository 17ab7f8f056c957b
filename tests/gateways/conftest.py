"""The gateways are imported first, because they switch off the deprecated tracing of the A2A SDK, which warns."""

import agentbus.gateways  # noqa: F401
