"""The immutable values of enrolments and one-time tokens, and the error for a missing extra."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from ..errors import ConfigurationError

GATEWAY_MARK = "agentbus-gateway-mark"
"""The reserved job name that represents the gateway mark in messages and files.

Stored enrolments and tokens have this form. An enroller preserves a node's jobs when it renews an enrolment, and
refuses a job that the operator has not granted.
"""


def with_mark(jobs: Iterable[str], *, gateway: bool) -> list[str]:
    """Return the list of jobs for a message or a file."""
    return [*jobs, GATEWAY_MARK] if gateway else [*jobs]


def without_mark(jobs: Iterable[str]) -> tuple[str, ...]:
    """Return the sharded jobs in a result of `with_mark`."""
    return tuple(job for job in jobs if job != GATEWAY_MARK)


@dataclass(frozen=True, slots=True, kw_only=True)
class Enrolment:
    """A node's certificate: an enroller's statement that a key belongs to a node until a given time.

    Attributes:
        key: The node's Ed25519 public key, 32 bytes.
        names: The agents that the node may host, as names or as prefixes that end in ``*``.
        jobs: The sharded jobs that the node may work on.
        issued_s, expires_s: The validity period, in seconds since 1970.
        issuer: The signer's Ed25519 public key, 32 bytes.
        gateway: Whether the node may set a message's end user.
    """

    key: bytes
    realm: str
    node: str
    names: tuple[str, ...]
    role: str
    issued_s: int
    expires_s: int
    issuer: bytes
    jobs: tuple[str, ...] = ()
    gateway: bool = False

    def hosts(self, name: str) -> bool:
        """Return whether the node may send as `name`, which must be its own name or a permitted agent's name."""
        return name == self.node or any(
            name == pattern or (pattern.endswith("*") and name.startswith(pattern[:-1])) for pattern in self.names
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Token:
    """The enrolment that a one-time token grants. The other attributes are the same as in `Wanted`.

    Attributes:
        until_s: The expiry time, in seconds since 1970.
        used_by: The key that has used the token, or empty. That key may use it again, in case the reply was lost.
    """

    node: str
    role: str
    names: tuple[str, ...]
    until_s: float
    jobs: tuple[str, ...] = ()
    used_by: bytes = b""
    gateway: bool = False


class MissingPackage(ConfigurationError, ModuleNotFoundError):
    """A package of the extra ``security`` is not installed."""

    def __init__(self, error: ModuleNotFoundError) -> None:
        super().__init__(f'identities need {error.name}: pip install "agentbus-network[security]"')
        self.name = error.name
