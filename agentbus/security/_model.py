"""Enrolments and tokens: frozen values."""

from __future__ import annotations

from dataclasses import dataclass

from ..errors import ConfigurationError


@dataclass(frozen=True, slots=True, kw_only=True)
class Enrolment:
    """An enroller's statement that a key belongs to a node, with its agents and role, until a time.

    Attributes:
        key: the node's Ed25519 public key, 32 bytes.
        realm, node: the names of its realm and of the node.
        names: the agents that it may host: names, or beginnings of names that end in ``*``.
        jobs: the sharding jobs that it may work on.
        role: the node's role.
        issued_s, expires_s: seconds since 1970.
        issuer: the Ed25519 public key of the role's issuer, 32 bytes.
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

    def hosts(self, name: str) -> bool:
        """Whether it may speak under that name: its own, or one of its agents'."""
        return name == self.node or any(
            name == pattern or (pattern.endswith("*") and name.startswith(pattern[:-1])) for pattern in self.names
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Token:
    """The node that a one-time token admits. Attributes as those of `Wanted`.

    Attributes:
        until_s: seconds since 1970.
        used_by: the key that it has admitted, and admits again in case the answer was lost; empty: none yet.
    """

    node: str
    role: str
    names: tuple[str, ...]
    until_s: float
    jobs: tuple[str, ...] = ()
    used_by: bytes = b""


class MissingPackage(ConfigurationError, ModuleNotFoundError):
    """A package of the extra ``security`` is not installed."""

    def __init__(self, error: ModuleNotFoundError) -> None:
        super().__init__(f"identities need {error.name}: pip install 'agentbus-network[security]'")
        self.name = error.name
