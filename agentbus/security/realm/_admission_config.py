"""The conditions for newcomers of a realm: ``admission.json`` in the enroller's folder.

::

    {"admit": ["join-key", "quorum:2", "puzzle:20"], "quota": "5/86400:no-vote", "probation_s": 3600}

A newcomer must satisfy every rule in `admit`. `agentbus realm init` writes the file. You may edit it; the enroller
reads it when it starts.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Literal, NamedTuple

from ..._support._validation import FINITE, AtLeast, check_settings
from ...errors import ConfigurationError
from .._credentials import read_secret, write_secret

DEMANDS = "admission.json"
JOIN_KEY, QUORUM, PUZZLE = "join-key", "quorum", "puzzle"
MAX_BITS = 24
"""A puzzle is valid for two minutes, and 24 bits take about 20 s in Python."""
_FORM = re.compile(r"join-key|quorum:[1-9]\d{0,3}|puzzle:[1-9]\d?")
_QUOTA = re.compile(r"(\d{1,6})/(\d{1,9}(?:\.\d+)?)(:no-vote)?")


class QuotaConfig(NamedTuple):
    """See `admission.Quota`."""

    per_sponsor: int
    period_s: float
    beyond: Literal["decline", "no vote"]


@dataclass(frozen=True, slots=True, kw_only=True)
class AdmissionConfig:
    """The conditions for newcomers.

    Attributes:
        admit: The rules, from ``join-key``, ``quorum:K`` (K members must vouch) and ``puzzle:BITS`` (a proof of work).
        quota: ``N/SECONDS``: how many newcomers one sponsor may bring in a period. More are declined; with ``:no-vote``
            they are enrolled without a vote. Empty: no quota.
        probation_s: Seconds until a newcomer gets its vote.

    Raises:
        ConfigurationError: A value is not valid, or `admit` is empty.
    """

    admit: tuple[str, ...] = (JOIN_KEY,)
    quota: str = ""
    probation_s: Annotated[float, AtLeast(0), FINITE] = 0.0

    def __post_init__(self) -> None:
        check_settings(self)
        for form in self.admit:
            if not _FORM.fullmatch(form):
                raise ConfigurationError(
                    f"{form!r} is not a valid admission rule. Use join-key, quorum:K or puzzle:BITS"
                )
        if not self.admit or len({form.partition(":")[0] for form in self.admit}) < len(self.admit):
            raise ConfigurationError(
                "name at least one admission rule, and each rule only once: join-key, quorum:K, puzzle:BITS"
            )
        if (self.number(PUZZLE) or 1) > MAX_BITS:
            raise ConfigurationError(f"puzzle: {MAX_BITS} bits at most, or newcomers can't solve it in time")
        if self.quota and (not _QUOTA.fullmatch(self.quota) or self.demanded_quota().period_s <= 0):
            raise ConfigurationError(
                f"{self.quota!r} is not a quota. Use N/SECONDS or N/SECONDS:no-vote, for example 5/86400."
            )

    def number(self, form: str) -> int:
        """Return the number in a rule such as ``quorum:2``, or 0 if the rule is absent."""
        return next((int(each.partition(":")[2]) for each in self.admit if each.startswith(f"{form}:")), 0)

    def demanded_quota(self) -> QuotaConfig:
        """Parse `quota`, which must not be empty."""
        found = _QUOTA.fullmatch(self.quota)
        assert found is not None
        return QuotaConfig(int(found[1]), float(found[2]), "no vote" if found[3] else "decline")


def read_demands(enroller: Path) -> AdmissionConfig:
    """Reads the file in an enroller's folder. Without a file the join key is demanded. Raises `ConfigurationError`."""
    path = enroller / DEMANDS
    if not path.exists():
        return AdmissionConfig()
    try:
        data = json.loads(read_secret(path, "restore it from a backup"))
        return AdmissionConfig(
            admit=tuple(map(str, data["admit"])), quota=str(data["quota"]), probation_s=float(data["probation_s"])
        )
    except ConfigurationError as error:
        raise ConfigurationError(f"{path}: {error}") from None
    except (ValueError, KeyError, TypeError) as error:
        raise ConfigurationError(f"{path}: {type(error).__name__}: {error}") from None


def write_demands(enroller: Path, demands: AdmissionConfig) -> None:
    """Writes the file. Raises `ConfigurationError`."""
    data = {"admit": list(demands.admit), "quota": demands.quota, "probation_s": demands.probation_s}
    write_secret(enroller / DEMANDS, json.dumps(data) + "\n")
