"""The error where the packages of the extra ``security`` are not installed."""

from __future__ import annotations

from ..errors import ConfigurationError


class MissingPackage(ConfigurationError, ModuleNotFoundError):
    """A package is not installed. Python says that by a `ModuleNotFoundError`."""

    def __init__(self, error: ModuleNotFoundError) -> None:
        super().__init__(f"identities need {error.name}: pip install 'agentbus-network[security]'")
        self.name = error.name
