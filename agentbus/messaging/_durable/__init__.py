"""Creates and monitors the streams of a realm: the event log, dead letters, delivery attempts and the history.

Where to look:

* What removes old replay records and deletion markers? `_seen_horizon` cleans the stream `seen`. `entities/_replays`
  and `entities/_compaction` clean an entity's bucket.
* When does the log grow, and when does it refuse an event? `_stream_growth` enlarges it, `_room_requests` asks an
  enroller to do so, `_retention` has the thresholds, and `messaging/_ports/_room_gate` holds back or refuses events.
* Which events does the log remove? `_trimming/` decides and acts. `_durable_stream_monitor` runs it on a node, and
  `security/enroller/_log_trimming` runs it in a realm with identities. `runtime/_durable/_finished_events` lists the
  events that were finished out of order.
"""
