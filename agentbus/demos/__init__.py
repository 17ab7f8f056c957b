"""The demos that come with agentbus; ``agentbus demo`` runs them.

* `shuttle`: agents in several processes watch the telemetry of a Space Shuttle for anomalies.
* `selfhealing`: a network of twelve agents repairs itself.
* `learn`: agents learn to read handwritten digits from one another.
* `team`: a planner and three workers do a task with a language model.

The demos share `_runner` and `_child_processes`. Only `agentbus.cli` imports this package.
"""

NUMPY = 'the demos compute with numpy: pip install "agentbus-network[demo]"'
"""The error message that is shown when numpy is missing."""


__all__: list[str] = []
