"""The self-healing demo: twelve agents score a Space Shuttle's telemetry while faults are injected.

Each of the twelve processes is a node with four agents. `Membership` tracks which nodes are alive, `Detection` finds
faulty nodes, `Healer` decides what to do about them, and `Scorer` does the work in shards with checkpoints. Three
nats-servers form a cluster. The demo kills one agent, freezes one, makes one lie and one slow, kills the broker that
leads the streams, and disconnects a third of the agents. Every score must still equal that of a plain loop.

``agentbus demo heal`` runs the demo. Read `_scoring_workload` (the work), `_agent_process` (the program that survives
the faults), `_fault_injection`, `_expected_result` and `_fault_outcomes` (the measurements), in this order. The other
modules start processes and show the results.
"""

__all__: list[str] = []
