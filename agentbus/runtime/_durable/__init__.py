"""Handles durable events: consumers, acknowledgements and retries.

Where to look:

* When is a durable event retried? `messaging/_durable/_retry_policy` decides, `_retry_delays` computes the delay, and
  `_settlement` or `entities/_retries` retries the event. ``tests/runtime/durable_conformance/`` compares the kinds of
  work.
* How does the delivery of a durable event end? `_attempt_start` and `_attempt_end` report an outcome,
  `_delivery_outcomes` decides, and `_settlement` acts.
* How many durable events does a worker fetch, and when does it return them? `_prefetch` decides, `_fetch_control` acts,
  and `transports/_demand` carries the limit to the transport.
* How is a renamed field of an event detected? `_field_history` compares the fields. `_release_check` and
  `entities/_changed_events` apply it to the stored work, and `_event_fields` records the fields.
* When does an `@on_final_failure` hook run? `_failure_hooks` runs it for `_event_hook`, `entities/_failure_hooks` and
  `_turns/_failure_hook`. `_turns/_undone_turns` decides about a turn's retry.
"""
