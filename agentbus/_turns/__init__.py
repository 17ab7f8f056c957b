"""The engine of durable turns. `agentbus.storage.turns` explains the terms, and exports the public names.

`_limits` has the limits that cover all copies of an agent, because a turn that waits for a permit is parked.

Where to look:

* What is repeated when another process continues a durable turn? `_replay_state` decides, and `_completion_order`
  replays concurrent steps in their original order.
* How do a step's result and error keep their classes? `_step_outcomes` chooses the stored form, `_tagged_values`
  converts results, and `_error_classes` converts errors.
* Which step and which key does a call get? `agents/_repetition/_call_arguments` compares calls, `_step_matching`
  decides, and `_step_lookup` holds back a new step until the replay has caught up. `_direct_messages` runs a direct
  message as a step, and `agents/_repetition/_plain_steps` derives keys outside turns.
* Which steps does a reopened turn run again? `_step_errors` records what the handler did with each error, and
  `_reopening` decides.
* Which handlers does middleware wrap, and how does it wrap a durable turn? `agents/_wrapped_behaviors` decides.
  `_caller_checks` checks callers and readers, `_wrapped_run` wraps each run, and `_sender_replies` serves other
  senders.
* Does a step wait out an error? `_step_attempts` decides, and `_outage_waits` pauses.
* How does `submit` start a turn? `_submitting` stores the event, `_accepting` creates its journal, `_submitted_events`
  frees its id, and `_handle` finds it. `_awaiting` wakes the turns that wait for it.
* Does a repeated request join or reopen a turn? `_reopening` decides, and `_turn_receipts` acts.
* May a cancelled or ended run of a turn start a step, and when does a stop hand a turn over? See `_step_runner` and
  `_waiting`.
* How does a turn sleep, or wait for a turn of its own method? `_sleeping` stores the due times, `_call_sites` tells
  sleeps apart, and `_recursive_turns` adds slots.
* What has happened to a turn or a key? `_timeline` reads a turn, `_timeline_entries` converts its journal,
  `entities/_timeline` reads a key, and `_inspection/_timelines` finds an id.
* Which failed turns are listed, and how does an operator retry them? `_failure_rules` decides, `_failed_turns` stores
  the list, and `_manual_retry` starts the new turn.
* When is a turn parked and woken? `_waiting` decides, `_parked_turns` stores the waits, `_resumed_turns` prepares the
  replay, and `security/approvals/_turn_calls` wakes a turn after a decision.
* How does a signal reach its turn? `_signal_sending` stores it in the log, `_signal_keeper` wakes the turn and holds
  the event, and `_receiving` reads it in a step.
* Which of several `receive` calls returns first, and what if a signal's id is reused or its type is removed? See
  `_signal_races`, `_signal_ids` and `_removed_signals`.
* How do the chunks of a turn reach its caller? `_journal_writer` stores them in batches, `_journal_feed` sends them to
  the accepting host, and `_journal_reader` fills any gaps. Other readers use `_journal_tail`.
* What keeps journals from filling their bucket? `_journal_sweeper` removes finished journals, `_lost_journals` protects
  accepted turns from it, and `_admission` holds back new turns.
* How does a caller keep reading when the process of a durable turn dies? See `_resumable_reply`.
"""
