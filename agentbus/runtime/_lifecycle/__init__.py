"""Starts, restarts and stops the agents of a node, and connects their behaviors to messages.

When a handler raises an exception, `agents/_supervision` decides what to do. For a restart, `AgentRunner` cancels the
running handlers, reports the failure to their callers, runs ``@on_stop`` and closes the lifespans. It then resets the
agent's state by calling its constructor with the original arguments, opens the lifespans and runs ``@on_start``.
Mailboxes and subscriptions remain, so messages are still received meanwhile.

`Node.stop` takes steps 1 to 5 first for its ordinary agents, then for audit logs, blackboards and detection, and
finally for membership:

1. Stop accepting work.
2. Wait for one round trip to the broker, so that messages in flight arrive.
3. Hand queued requests back to their callers, which send them to another copy. Return queued durable events to the
   stream, and handle queued live events for at most half a second.
4. Let running handlers finish, for at most `drain_s` (the node's time limit for this step), and then cancel the
   remaining handlers.
5. Wait for the threads of `ctx.work`, run `@on_stop`, close the lifespans, and log the number of dropped events.
6. Use the rest of `drain_s` to let receivers fetch the large messages that the node has sent, and close the connection.

Where to look:

* When is an agent restarted? `agents/_supervision` decides, and `_agent_runner` acts.
* What happens to the work of an agent whose restarts fail? See `_suspension`.
* When does a singleton start and stop? `storage/leases/_singleton_lease` decides, and `_singleton_runner` acts.
* When do the timers of a singleton without state wait? See `_catch_up`.
* Which requests does a draining agent still answer? `entities/_nested_requests` decides for entities, and
  `_nested_calls` decides for singletons and checkpointed agents. `_nested_work` starts the nested turns and jobs of
  these agents. `_request_redirector` returns the other requests of these agents to the callers.
* How do standings change an agent's subscriptions? See `_withdrawal`.
* In which order does a node start and stop its agents? See `_agent_registry`.
"""
