"""Self-healing: respond to faults with quarantine, restarts, re-hosting and probation.

* Host a `Healer` on every node, and configure it with `HealingConfig`. A healer is a `StandingView`.
* Write your own rules with `Policy`, `on_fault` and `Known`. The actions are `Quarantine`, `Restart`, `Rehost`, `Shed`,
  `Probation` and `Rejoin`.
* Implement `Effector` to restart and re-host agents in your own way.
"""

from __future__ import annotations

from ._config import HealingConfig
from ._effector_interface import Effector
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
