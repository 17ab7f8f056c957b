"""The rule for repeated work, which docs/guides/idempotency.md states for users.

A message's automatic id covers its content, so a retry that sends other content would take effect a second time. Each
attempt therefore records its calls before they can take effect, and a later attempt is compared with that record.

* `_model` has the record, and `_comparison` decides whether two messages are equal.
* `_recorded_attempt` applies the rule to one attempt at a handler, a step or a tool call.
* `_gathered_answers` records the answers of the agents that a `gather` has named.
* `agents._recorded_handlers` runs a handler as such an attempt, which `_pending_attempt` creates on the first call.
* `_stored_records` keeps the `_work_records` of a handler between its attempts. A durable turn has its journal instead.
* `_expiry` finds when a repetition is too late, and `_decisions` carries an operator's decision to stopped work.

No decision about a repetition reads bytecode or the stack. Parking inspects suspended tasks to find a timeout, but that
decides only whether a turn keeps its slot. The implementation refines the rule in these cases:

* The first event of a busy durable handler is its own record (`messaging/_durable/_records/_notices`). A separate write
  before the event would halve the rate on a server that syncs every write.
* A call with `id=` is recorded, although its content is not compared. Otherwise, a retry after its receipt has expired
  would take effect again.
* A repeated request without an effect leaves a small receipt, which does not answer later polls. Otherwise, a copy of
  the request in a frozen process could debit a wallet after the caller has charged a card instead.
* An entity stores its reply to a stream or a broadcast even without an effect. The sender's record cannot hold these
  replies.
* ``--as-new`` after an undo makes the whole handler new work. All its ids are derived from one origin.
* Waiting steps also give up if the handler's own task reacts to the error of its own step. A step in a background task
  could otherwise ship after the refund.
* A replay that ends without its latest recorded steps is listed. A turn could otherwise reply "expired" after it has
  charged a card.
* A retry stops if the failed step has changed a collection that it has captured. The collection may have selected the
  step's item.
* The timeout of a tool with `idempotentHint` or `readOnlyHint` goes to the model. A query that is always too slow would
  otherwise block the turn for a day.
* A retry need not repeat a tool call whose result is in the session. A model that reads its earlier refund does not
  make it again, so such retries would always stop.

Where are the calls of a handler recorded? `agents/_recorded_handlers` runs the attempt, `_stored_records` reads and
writes its records, and `messaging/_durable/_records/` stores their bytes. `runtime/_durable/_call_records` and
`entities/_call_records` decide when to read and remove them.
"""
