"""Limits that cover all copies of an agent. See docs/guides/limits.md.

One copy is the *keeper* of a limit, and every copy is a *holder* of permits. A holder opens a numbered *ticket* for
each call, and reports when the call starts and ends.

* `_usage` counts starts and slots, and `_machine` decides who gets the next permit. Neither does I/O.
* `_keeper` stores each batch of grants by compare-and-set before it sends them, so two keepers cannot both grant.
* `_holder` keeps the tickets of one copy, and `_election` finds the keeper or replaces it.
* `_permits` lets a handler, a step or a turn wait for its permit, and `_agent_limits` has the limits of one agent.
"""
