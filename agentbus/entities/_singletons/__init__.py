"""Runs agents with one key on the engine of entities: each `CheckpointedAgent`, and each `Entity` that is a singleton.

A lease decides which node runs the agent, and that node holds the agent's only partition. The key's lane orders all
work. Events and ordinary requests reach it as they do in any entity, and all other work borrows it (`_borrowing`).

The state of a checkpointed agent is the user's own object. `_snapshot_transactions` decides when to take a snapshot,
`_live_state` rolls the object back, and `_state_attributes` finds the attributes that belong to the state.
"""
