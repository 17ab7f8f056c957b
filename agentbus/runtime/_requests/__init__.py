"""Answers requests: the workers of `@rpc`, streaming replies, keys and approvals.

Where to look:

* What does a caller receive when a mailbox is full? See `_request_worker`.
* How does a streaming reply travel? `_reply_stream_writer` sends it, and `messaging/_ports/_reply_stream_reader`
  receives it.
* With `@rpc(key=...)`, which of the requests with the same key runs next? `runtime/_behaviors/_keyed_queue` queues the
  requests, `_rpc_key_locking` decides which one runs, and `storage/leases/_rpc_key_locks` locks a key across nodes.
"""
