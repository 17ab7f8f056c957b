"""Functions and constants that all layers share: validation, subjects, limits, defaults, files and lazy exports.

Where to look:

* Is an exception an outage, a refusal or a bug? `_failure_classification` decides. `_outage_errors` lists the errors of
  libraries, `_http_errors` reads HTTP statuses and gRPC codes, and `_retry_after` reads the delay from `Retry-After`.
* Which waiting work goes first? `_line` decides for every queue: `_turns/_backlog/_service`,
  `runtime/_behaviors/_ranked_mailbox`, `runtime/_behaviors/_fair_mailbox`, `bidding/_offer_window` and the keeper of a
  limit. `_turns/_turn_ranks` computes a turn's priority and tenant.
"""
