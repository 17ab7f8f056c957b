"""The defaults of streams and buckets, and the mark that distinguishes a default from a value that a user has set."""

from __future__ import annotations

from typing import cast


class _DefaultInt(int):
    """An int that `default` has marked."""


class _DefaultFloat(float):
    """A float that `default` has marked."""


def default[Number: (int, float)](value: Number) -> Number:
    """Mark a value as a default, so that an existing stream keeps its own setting.

    The mark survives argument passing and `dataclasses.replace`, but not arithmetic.
    """
    return cast("Number", _DefaultInt(value) if isinstance(value, int) else _DefaultFloat(value))


def is_default(value: float) -> bool:
    """Return whether `default` has marked a value."""
    return isinstance(value, _DefaultInt | _DefaultFloat)


ONE = default(1)
"""The default number of revisions."""
REPLICAS = default(3)
"""The default number of replicas. A new stream gets fewer only if the broker has fewer servers."""
STORAGE_S = default(30.0)
"""The default timeout of a call to storage, in seconds. An election takes up to 10 s, and the majority of a cluster
pauses for another election when a partition ends."""
UPLINK_S = 5.0
"""The timeout that replaces `STORAGE_S` for storage behind an uplink, which may be down for days."""
UNLIMITED = default(-1)
FOREVER = default(0.0)
FORGOTTEN_S = 60.0
"""TTL of the deletion marker that replaces a purge when the node's role may not purge."""
IMPOSSIBLE_SEQUENCE = 1 << 62
"""A sequence number that no message has. A write that expects it stores nothing, so it can test a permission."""
GATEWAY_BUCKET = "agentbus-gateway"
"""The bucket that every realm has for its gateways. Each agent may write the keys under its own name."""
ENTITY_PREFIX = "entity-"
"""The start of the name of an entity's bucket."""
ONE_KEY_PREFIX = "{agent}.state."
"""Precedes the records of an agent with one key, which shares its bucket with other agents."""
ONE_KEY_MARKER = "checkpoint"
"""Precedes the name of an agent with one key in its marker's subject, where an entity has the name of its bucket."""
ENTITY_BYTES = default(512 << 20)
"""The default size of an entity's bucket."""
HUB = "hub"
"""The JetStream domain of a hub that `agentbus site init` has configured."""
HISTORY_S = 86400.0
"""The seconds for which the realm's history keeps an entry."""
