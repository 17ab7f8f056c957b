"""The API for writing agents: decorators, `Agent`, `Context`, bidding policies, middleware and supervision.

Where to look:

* How does work from before the migration keep its keys? `transports/_format_version` records the time of the migration,
  `_context_ids` compares the work with that time, and `runtime/_durable/_shared_keys` reads the records of format 7.
* Which node has sent a message? See `_message_origin`.
"""

__all__: list[str] = []
