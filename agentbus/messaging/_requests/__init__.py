"""Tracks open requests at the caller and at the responder: deadlines, heartbeats and cancellation.

A caller finds out whether a singleton has a standby by sending a query to the standbys, and not by reading the lease. A
request to a missing agent therefore needs no JetStream, and fails at once if no standby exists.

Where to look:

* When is a handler cancelled? See `_accepted_request_tracking`.
* How does a request get an id, and when is it resent? `messaging/_encoding/_idempotency` derives the ids,
  `agents/_attempts` attaches them, and `_resending_call` resends, within the limits of `_resend_budget`.
* When is a failed request sent again? `_redelivery` decides. `messaging/_ports/_port_requests` resends ordinary
  requests, and `messaging/_ports/_redelivered_stream` resends streaming requests.
  `runtime/_requests/_requests_in_acceptance` drops redundant resends.
"""
