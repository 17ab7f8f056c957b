"""Back up the streams of a running realm into one file, and restore them on empty servers.

Nodes must be stopped during ``agentbus restore``. They may keep running only if you instead replace the ``store_dir``
of stopped servers with a copy. After such a restore, entities and checkpointed agents continue with the events that
were stored later than their last event, so the servers' clocks must not be set back.

The backup uses `transports/nats/_snapshots`. `_damage_check` checks each stream first, `_saving` explains the order,
and `_cut` finds one moment for the buckets and the log. `storage/_revisions` keeps a restored bucket from reusing
revisions. `messaging/_durable/_restore_marks` records where a restored log ended, so that a singleton skips no new
event.
"""
