"""A team of language-model agents: a planner, three workers, an agent with a timetable, and a person who approves.

``agentbus demo team`` runs it. Read `_agents`, `_worker_process` (a worker's process), `_scripted_model_replies` (the
scripted replies), `_approval_prompt`, `_run_history`, `_terminal_output` and `_runner`, in this order.
"""

__all__: list[str] = []
