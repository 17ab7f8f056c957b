"""The rule for repeated work, which docs/guides/idempotency.md states for users.

A message's automatic id covers its content, so a retry that sends other content would take effect a second time. Each
attempt therefore records its calls before they can take effect, and a later attempt is compared with that record.

* `_model` has the record, and `_comparison` decides whether two messages are equal.
* `_recorded_attempt` applies the rule to one attempt at a handler, a step or a tool call.
* `agents._recorded_handlers` runs a handler as such an attempt, which `_pending_attempt` creates on the first call.
* `_stored_records` keeps the `_work_records` of a handler between its attempts. A durable turn has its journal instead.
* `_expiry` finds when a repetition is too late, and `_decisions` carries an operator's decision to stopped work.
"""
