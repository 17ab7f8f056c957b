"""List the saved runs of a realm, and give a run up."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

from .._lowlevel.storage import open_election_bucket
from ..errors import ConfigurationError
from ..runtime._node import Node
from .privacy._epsilon_accounting import UNKNOWN, Account
from .standby import CoordinatorFailover
from .standby._model import Record


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedRun:
    """The saved state of a federation's most recent training run.

    Attributes:
        state: ``"running"`` while a coordinator is active, otherwise ``"interrupted"`` or ``"finished"``.
        round: the last round that was saved.
        settings: the `rule`, `server`, `sample` and `privacy` of the run; empty if they were not saved.
        plan: the last plan as JSON; empty if it is unknown or very long.
    """

    name: str
    state: Literal["running", "interrupted", "finished"]
    round: int
    settings: Mapping[str, str]
    plan: str
    _account: Account = field(repr=False)

    def epsilon(self, delta: float = 1e-5) -> float:
        """Return the privacy loss (epsilon) of the run so far.

        The result is infinite if the run adds no noise, or if its settings were not saved.

        Raises:
            ConfigurationError: `delta` is out of range, or the extra ``privacy`` is missing.
        """
        return self._account.epsilon(delta)


async def list_runs(node: Node) -> list[SavedRun]:
    """Return the newest run of each federation in the node's realm, sorted by name."""
    bucket = await open_election_bucket(node)
    names = {key.partition(".")[0] for slot in "01" for key in await bucket.keys(f"*.learning.{slot}")}
    found: list[SavedRun] = []
    for name in sorted(names):
        async with CoordinatorFailover(node, name) as post:
            if (record := await post.newest()) is not None:
                found.append(described(name, record, running=not record.finished and await post.is_held()))
    return found


async def drop_run(node: Node, name: str) -> SavedRun:
    """Abandon and return a federation's saved run, so that its next coordinator starts a new run.

    Raises:
        ConfigurationError: the federation has no saved run.
        Busy: a coordinator of the federation is active.
        Unauthorized: the node's identity is not enrolled for the federation's name.
    """
    async with CoordinatorFailover(node, name) as post:
        record = await post.newest() and await post.give_up()
    if record is None:
        raise ConfigurationError(f"The federation {name!r} has no saved run. `agentbus learning ls` lists the runs.")
    return described(name, record)


def described(name: str, record: Record, *, running: bool = False) -> SavedRun:
    """Describe a record for users."""
    identity = record.identity
    return SavedRun(
        name=name,
        state="running" if running else "finished" if record.finished else "interrupted",
        round=record.number,
        settings={} if identity is None else identity.settings,
        plan="" if identity is None else identity.calls[-1].plan,
        _account=record.account or Account(releases=(UNKNOWN,)),
    )
