"""The format version of a realm's stored data.

Each stream records the format version in its metadata. A new stream gets the current version, and only the migration in
`runtime/_migration` changes the version of an existing stream.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import inf
from typing import Any

from .._version import __version__
from ..errors import ConfigurationError
from ._extensions import extensions_of

FORMAT_VERSION = 8
"""The format that this version of agentbus writes."""
UNRECORDED_VERSION = 7
"""The version of a stream without a record. The formats 1 to 7 did not store their number, and share one migration."""
_KEY = "agentbus-format"
_TIME_KEY = "agentbus-migrated-s"


def format_of(config: Mapping[str, Any]) -> int:
    """Return the format version in a stream's JetStream configuration."""
    text: str = config.get("metadata", {}).get(_KEY, "")
    return int(text) if text.isdecimal() else UNRECORDED_VERSION


def with_current_format(config: dict[str, Any]) -> dict[str, Any]:
    """Return a stream's JetStream configuration with the current format version."""
    return {**config, "metadata": {**config.get("metadata", {}), _KEY: str(FORMAT_VERSION)}}


def with_migration_time(time_s: float, config: dict[str, Any]) -> dict[str, Any]:
    """Return the log's configuration with the Unix time of its migration, unless it has one."""
    return {**config, "metadata": {_TIME_KEY: repr(time_s), **config.get("metadata", {})}}


def migration_time_in(config: Mapping[str, Any]) -> float:
    """Return the `migration_time_s` for the configuration of a log."""
    return float(config.get("metadata", {}).get(_TIME_KEY, inf if format_of(config) < FORMAT_VERSION else 0))


def migration_time_s(transport: object) -> float:
    """Return the broker's time up to which an earlier format has stored work, which must keep its ids and keys.

    It is 0 for a new realm, and infinite at a site that has not been migrated yet.
    """
    return extensions_of(transport).migration_time_s


def refuse_newer_format(config: Mapping[str, Any], what: str) -> None:
    """Raise `ConfigurationError` if a later version of agentbus has stored a stream. `what` names its owner."""
    if (version := format_of(config)) > FORMAT_VERSION:
        raise ConfigurationError(
            f"{what} has format version {version}, but agentbus {__version__} reads only versions up to "
            f"{FORMAT_VERSION}. Install the newer version of agentbus that wrote this data."
        )
