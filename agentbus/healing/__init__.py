"""Reacts to faults: quarantine, restart, re-hosting, probation, return.

* host it: `Healer`, `HealingConfig`; it is a `StandingView`
* write rules: `Policy`, `on_fault`, `Known`, and the actions `Quarantine`, `Restart`, `Rehost`, `Shed`, `Probation`,
  `Rejoin`
* restart and re-host in your own way: `Effector`
"""

from __future__ import annotations

from ._config import HealingConfig
from ._effector import Effector
from ._fault_knowledge import Known
from ._model import Action, Probation, Quarantine, Rehost, Rejoin, Restart, Shed, Trouble
from ._policy import Policy, on_fault
from ._service import Healer

__all__ = [
    "Action",
    "Effector",
    "Healer",
    "HealingConfig",
    "Known",
    "Policy",
    "Probation",
    "Quarantine",
    "Rehost",
    "Rejoin",
    "Restart",
    "Shed",
    "Trouble",
    "on_fault",
]
