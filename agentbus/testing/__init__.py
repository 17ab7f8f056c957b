"""The testing kit: agents without a broker, in virtual time, and the transports' conformance checks. Public.

* `Simulation`: nodes, a network with faults, virtual time; docs/guides/testing.md
* errors: `SimulationFailed` and its subclasses, `NotSimulated`
* the log of events: `EventLog`, `Event`
* `Cluster`: real nats-servers that can be killed and started again; `RealmCluster`: those of a realm of identities
* `check_transport`: checks a transport of your own against the guarantees of `agentbus.transport`

Names are imported when they are first used.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._cluster import Cluster
    from ._conformance import CHECKS, OUTAGE_CHECKS, BrokerControl, Check, check_transport
    from ._errors import (
        BackgroundFailed,
        NotSimulated,
        SimulationDeadlock,
        SimulationFailed,
        SimulationStalled,
        SimulationTimeout,
        TasksLeft,
    )
    from ._event_log import Event, EventLog
    from ._realm_cluster import RealmCluster
    from ._simulated_nodes import NodeOptions
    from ._simulation import Simulation
    from ._virtual_time import VirtualTimeLoop
else:
    from .._lazy import lazy_exports

    __getattr__ = lazy_exports(
        __name__,
        {
            "agentbus.testing._cluster": ("Cluster",),
            "agentbus.testing._conformance": ("CHECKS", "OUTAGE_CHECKS", "BrokerControl", "Check", "check_transport"),
            "agentbus.testing._errors": (
                "BackgroundFailed",
                "NotSimulated",
                "SimulationDeadlock",
                "SimulationFailed",
                "SimulationStalled",
                "SimulationTimeout",
                "TasksLeft",
            ),
            "agentbus.testing._event_log": ("Event", "EventLog"),
            "agentbus.testing._realm_cluster": ("RealmCluster",),
            "agentbus.testing._simulated_nodes": ("NodeOptions",),
            "agentbus.testing._simulation": ("Simulation",),
            "agentbus.testing._virtual_time": ("VirtualTimeLoop",),
            "importlib": ("import_module",),
        },
    )

__all__ = [
    "BackgroundFailed",
    "BrokerControl",
    "CHECKS",
    "Check",
    "Cluster",
    "Event",
    "EventLog",
    "NodeOptions",
    "NotSimulated",
    "OUTAGE_CHECKS",
    "RealmCluster",
    "Simulation",
    "SimulationDeadlock",
    "SimulationFailed",
    "SimulationStalled",
    "SimulationTimeout",
    "TasksLeft",
    "VirtualTimeLoop",
    "check_transport",
]
