"""Agents in several processes watch the telemetry of a Space Shuttle for anomalies.

Each agent runs in its own process:

* `Feeder` replays the stream, window after window, as durable events;
* several `Detector` agents share the records of each window, score them, and exchange what they have counted;
* `AlarmDesk` stores one score for each record, and publishes an alarm for each high score.

``agentbus demo`` starts them all, shows their progress, and checks at the end that every record has exactly one
score. Start reading with `_half_space_trees` (how a record is scored) and `_reference_window` (how the model is
shared), and then the three agents. The other modules start processes and draw tables.

To run the agents by hand, use three shells and one nats-server. A detector that joins later shares the work::

    agentbus run agentbus.demos.shuttle._alarm_agent:AlarmDesk --realm shuttle
    agentbus run agentbus.demos.shuttle._detector_agent:Detector --realm shuttle --name detector-1
    agentbus run agentbus.demos.shuttle._feeder_agent:Feeder --realm shuttle
"""

__all__: list[str] = []
