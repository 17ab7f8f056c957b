"""The ``sync_interval`` of the servers that agentbus configures.

By default, nats-server acknowledges a write that is only in memory, and syncs it within two minutes. A power failure
would erase such a write, so agentbus makes every server sync before it acknowledges.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import Any

from ..errors import ConfigurationError

ALWAYS = "always"
VARIABLE = "AGENTBUS_SYNC_INTERVAL"
_INTERVAL = re.compile(r"always|[1-9][0-9]*(ms|s|m|h)")


def check_sync_interval(value: str, name: str) -> str:
    """Return a valid value of the setting `name`. Raises `ConfigurationError`."""
    if not _INTERVAL.fullmatch(value):
        raise ConfigurationError(f"{name} is {value!r}; write 'always' or a duration such as '10s'")
    return value


def default_sync_interval() -> str:
    """Return ``always``, unless the environment asks for another value. Raises `ConfigurationError`."""
    return check_sync_interval(os.environ.get(VARIABLE) or ALWAYS, VARIABLE)


def with_sync(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return a server's configuration with the default interval, unless the configuration has its own."""
    storage = settings.get("jetstream")
    if not isinstance(storage, dict) or "sync_interval" in storage or "sync" in storage:  # nats-server has both names.
        return {**settings}
    return {**settings, "jetstream": {**storage, "sync_interval": default_sync_interval()}}
