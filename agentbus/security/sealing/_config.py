"""The settings of groups."""

from __future__ import annotations

from dataclasses import dataclass

from ...errors import ConfigurationError


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupConfig:
    """Settings of a group and its keys.

    Attributes:
        keep_s: seconds for which a replaced key still decrypts messages that were on their way.
        kept: how many replaced keys are kept.
        members: the largest group.
        ask_s: seconds after which a member without a key asks for it again.
        tell_s: seconds between two announcements of the current key's version. A member that has missed it asks for the
            key.
    """

    keep_s: float = 30.0
    kept: int = 8
    members: int = 1024
    ask_s: float = 1.0
    tell_s: float = 5.0

    def __post_init__(self) -> None:
        for name in ("keep_s", "ask_s", "tell_s"):
            value = getattr(self, name)
            if not 0 < value < float("inf"):
                raise ConfigurationError(f"sealing: {name}={value!r}: use a number of seconds above 0")
        for name in ("kept", "members"):
            value = getattr(self, name)
            if value < 1:
                raise ConfigurationError(f"sealing: {name}={value!r}: use a whole number from 1")
