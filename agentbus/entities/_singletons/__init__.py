"""Uses the entity engine to run agents with one key, which are checkpointed agents and singleton entities.

A lease decides which node runs the agent, and that node holds the agent's only partition. The key's queue, called its
lane, orders all work. Events and ordinary requests enter the lane as they do in any entity. All other work borrows the
lane, which means that it holds the lane like a lock while it runs in its own task (`_borrowing`).

The state of a checkpointed agent is the user's own object. `_snapshot_transactions` decides when to take a snapshot,
`_live_state` rolls the object back, and `_state_attributes` finds the attributes that belong to the state.
"""
