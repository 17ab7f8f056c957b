"""A team of agents that talk: a planner, three workers, an agent with a timetable, and a person.

``agentbus demo team`` runs it. Read in this order: `agents` (the team), `worker` (a worker's process), `script` (what
the models say), `person` (who approves), `story` and `screen` (what is seen), `performance` (a whole run).
"""

__all__: list[str] = []
