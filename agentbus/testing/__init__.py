"""Tools for testing agents without a broker and in virtual time, and for testing transports.

* `Simulation` runs nodes on a faulty network in virtual time. See docs/guides/testing.md.
* `explore` searches for faults that make a simulated scenario fail.
* `SimulationFailed`, its subclasses and `NotSimulated` are the errors of a simulation.
* `EventLog` and `Event` record what happened in a simulation.
* `Cluster` runs real nats-servers that can be killed and restarted. `RealmCluster` does so for a secure realm.
* `check_transport` tests your own transport against the guarantees of `agentbus.transport`.

`RealmCluster` is imported on first use, because it needs the ``security`` extra.

Where to look:

* Which waits does `explore` treat as calls to outside services? `_fake_services` decides, `_service_fault_plans` plans
  the faults, and `_service_faults` raises the errors.
* How does `explore` detect stopped work? It uses `_support/_simulation_hooks`, which also lets the system time count
  as the current time in a simulation.
* How does a simulation skip idle time? `_time_skipping` decides when to jump, and `_traced_timers` decides which timers
  a jump advances.
"""

from typing import TYPE_CHECKING

from .._support._lazy import lazy_exports
from ._explore import explore
from ._nats_cluster import Cluster
from ._simulated_nodes import NodeOptions
from ._simulation import Simulation
from ._simulation_errors import (
    BackgroundFailed,
    NotDeterministic,
    NotSimulated,
    SimulationDeadlock,
    SimulationFailed,
    SimulationStalled,
    SimulationTimeout,
    TasksLeft,
)
from ._simulation_event_log import Event, EventLog
from ._transport_conformance import CHECKS, OUTAGE_CHECKS, BrokerControl, Check, check_transport
from ._virtual_time import VirtualTimeLoop

if TYPE_CHECKING:
    from ._secure_nats_cluster import RealmCluster
else:
    __getattr__ = lazy_exports(__name__, {"agentbus.testing._secure_nats_cluster": ("RealmCluster",)})

__all__ = [
    "CHECKS",
    "OUTAGE_CHECKS",
    "BackgroundFailed",
    "BrokerControl",
    "Check",
    "Cluster",
    "Event",
    "EventLog",
    "NodeOptions",
    "NotDeterministic",
    "NotSimulated",
    "RealmCluster",
    "Simulation",
    "SimulationDeadlock",
    "SimulationFailed",
    "SimulationStalled",
    "SimulationTimeout",
    "TasksLeft",
    "VirtualTimeLoop",
    "check_transport",
    "explore",
]
