"""Uses the entity engine to run agents with one key, which are checkpointed agents and singleton entities.

A lease decides which node runs the agent, and that node holds the agent's only partition. The key's queue, called its
lane, orders all work. Events and ordinary requests enter the lane as they do in any entity. All other work borrows the
lane, which means that it holds the lane like a lock while it runs in its own task (`_borrowing`).

The state of a checkpointed agent is the user's own object. `_snapshot_transactions` decides when to take a snapshot,
`_live_state` rolls the object back, and `_state_attributes` finds the attributes that belong to the state.

An agent with one key is an entity with one partition and the key ``state``, so it shares the commits, the retries and
the rules for releases of all entities. These decisions are specific to it:

* A lease surrounds the engine. Each term takes the partition before its start hooks, and releases it after its stop
  hooks. A standby must not run hooks or open a device, and the holder needs a fencing token. The commit's
  compare-and-set still protects the state from a former holder. See `_runner`, `_service` and `_standby`.
* Jobs, live events, timers, and requests with an approval or a price borrow the key's lane. They keep their ordinary
  workers, and still run one at a time. A rollback beside another handler would erase that handler's change. See
  `_borrowing`.
* The state is found by observing which attributes `restore` uses. If reference counts show that a rollback would leave
  other code with an old object, the agent restarts instead. `restore` may append to what the constructor has created,
  so a rollback must reset the state. However, the user's object must stay the live agent, with its connections and
  locks. See `_state_attributes` and `_live_state`.
* Consecutive events share the snapshot of a large state. A snapshot can cost hundreds of times as much as an event. In
  return, a failure makes the uncommitted events run again. See `_snapshot_transactions`.
* A failed tick is not retried at once. The next tick is its retry, with the same key. A retry blocks the only lane, so
  one device that is offline would block the whole agent. See `_timers`.
* Streaming replies and durable turns only read, like read-only requests. They see a copy of the committed state. They
  may last for any time, so they cannot hold the lane, and a rollback would erase their changes. A change to the copy is
  therefore an error. See `_committed_state`.
* A converted state is committed after the whole node has started. If a later agent fails to start, the previous release
  must be able to continue. See `_checkpoint_runner` and `_checkpoint_release`.

Where to look:

* What happens to a checkpoint in an upgrade or a rollback? `_restoring` keeps it and puts it back.
* How does an agent continue from a checkpoint of an earlier agentbus, or from a consumer? `_import` stores the first
  records, and `entities/_former_handlers` applies each handler's position and ids.
"""
