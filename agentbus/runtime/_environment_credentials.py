"""Read the environment variables from which a node gets its identity. This module needs no extra."""

from __future__ import annotations

import os
from collections.abc import Generator, Iterable
from contextlib import contextmanager

from ..errors import ConfigurationError
from ..observability._loggers import get_logger

JOIN = "AGENTBUS_JOIN"
IDENTITY = "AGENTBUS_IDENTITY"

_overrides: list[str] = []


def join_setting() -> str:
    """Return the join token or the path of its file, or an empty string."""
    return _overrides[-1] if _overrides else os.environ.get(JOIN, "").strip().strip("'\"")


@contextmanager
def join_override(setting: str) -> Generator[None]:
    """Make the nodes of this process use `setting` instead of the variable. Subprocesses do not inherit `setting`."""
    _overrides.append(setting)
    try:
        yield
    finally:
        _overrides.pop()


def further_senders(agents: Iterable[object]) -> list[str]:
    """Return the other names under which these agents send, such as a gateway's clients. Enrolments must list them."""
    return [name for agent in agents for name in getattr(agent, "__agentbus_senders__", list[str])()]


def warn_of_ignored_token(url: str | None) -> None:
    """Warn if a node without an identity is about to connect to what may be the token's realm."""
    if join_setting() and (url or "").startswith("tls://"):
        get_logger("agentbus").warning(f"{JOIN} is ignored, because a URL is given. Omit url=")


def uses_environment(url: str | None) -> bool:
    """Return whether the environment has credentials, and no URL overrides them.

    A realm's servers use TLS, so ``tls://`` in ``AGENTBUS_URL`` names a server of the join token's realm. ``memory://``
    overrides the credentials, because such a node reaches nothing outside its process.

    Raises:
        ConfigurationError: ``AGENTBUS_URL`` names a broker at which the node would run without its identity.
    """
    if url:
        return False
    credentials = JOIN if join_setting() else IDENTITY if os.environ.get(IDENTITY) else ""
    broker = os.environ.get("AGENTBUS_URL")
    if not credentials or not broker:
        return bool(credentials)
    if broker.startswith("tls://"):
        return credentials == JOIN
    if broker.startswith("memory://"):
        return False
    raise ConfigurationError(
        f"{credentials} names a realm with identities, but AGENTBUS_URL does not start with tls://, so the node would "
        "run without an identity. Unset one of the two variables."
    )
