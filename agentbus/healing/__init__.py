"""Self-healing responds automatically when an agent is reported as faulty. This agent is called the *accused* agent. It
can be restarted, *re-hosted* (its work moves to another node), put on *probation* (it gets less work for some time), or
*quarantined* (its votes, messages and work are ignored). An agent's *standing* is its level of trust: trusted, on
probation or quarantined. A standing applies to one run of the agent's node. Each run is identified by its start time,
which is called the *epoch*.

* Pass ``healing=True``, or settings as `Healing`, to `agentbus.run` or `agentbus.Node`.
* To wire the services by hand, host a `Healer` on every node, and configure it with `HealingConfig`. A healer is a
  `StandingView`.
* Write your own rules with `Policy`, `on_fault` and `Known`. The actions are `Quarantine`, `Restart`, `Rehost`, `Shed`,
  `Probation` and `Rejoin`.
* Implement `Effector` to restart and re-host agents in your own way.

`_healing_services` builds the three services for ``Node(healing=...)``. The healer publishes its weights as
`Bus.standings`, and the core reaches detection and the healer through `agents/_healing_hooks`.
`runtime/_process_restart` starts the program again.

When is a handler stuck, and which remedy follows? `runtime/_behaviors/_running_handlers` samples the handlers,
`_diagnosis` decides, and `_remedies` acts.
"""

from __future__ import annotations

from ._config import HealingConfig
from ._effector_interface import Effector
from ._fault_knowledge import Known
from ._model import Action, Probation, Quarantine, Rehost, Rejoin, Restart, Shed, Trouble
from ._policy import Policy, on_fault
from ._service import Healer
from ._settings import Healing

__all__ = [
    "Action",
    "Effector",
    "Healer",
    "Healing",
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
