"""Converts frames and messages to and from bytes, including the ids, budgets and users that frames carry.

Where to look:

* When is the cause of an event parsed? Only when it is read. `_causes/_codec` derives the next cause from its bytes.
* Why does a repeated handler publish with the same ids? `_idempotency` states the rule, and derives all ids and keys.
  `agents/_context_ids` finds the origin of a handler's work, and `agents/_attempts` tracks the running attempt.
* How are caller-chosen ids scoped? `_caller_scope` decides. `messaging/_ports/_chosen_event_ids` and
  `_turns/_addresses` apply the rule.
* Where does `ctx.user` come from? `_user_statements` issues and checks a gateway's statement, and
  `security/_user_signatures` signs it. For an event that has waited, `runtime/_durable/_user_renewal` asks
  `security/enroller/_user_renewal` for a renewal.
"""
