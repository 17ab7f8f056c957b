"""The error of a release that cannot continue with the stored state."""

from __future__ import annotations

from dataclasses import dataclass

from ...errors import ConfigurationError
from ...transports.embedded._config import embedded_folder


class ReleaseRefused(ConfigurationError):
    """A release does not fit the stored state. Another attempt to start it would fail in the same way."""


@dataclass(frozen=True, slots=True)
class Refusal:
    """A difference that prevents a start.

    Attributes:
        cause: A clause that follows "because".
        remedy: Whole sentences with the line or the command that resolves the difference and keeps the data.
    """

    cause: str
    remedy: str

    def error(self, agent: str, url: str) -> ReleaseRefused:
        """Return the error to raise. `url` is the URL of the node's transport."""
        return ReleaseRefused(
            f"this release of {agent!r} cannot start, because {self.cause}. {self.remedy} The stored state is "
            f"unchanged (see docs/guides/state-upgrades.md).{_discard_hint(url)}"
        )


def _discard_hint(url: str) -> str:
    """Return a sentence to append to a refusal. Only the embedded server has data that may be a mere experiment."""
    if not url.startswith("embedded://"):
        return ""
    return (
        " To discard all states and events of your local server and start again, stop the programs that use it, and "
        f"delete the folder {embedded_folder(url)}."
    )
