"""`Port`, through which one agent sends its events, requests and replies. Start with `_sending_port`.

`BatchSigner` in `_batch_signing` collects the durable events of one loop iteration. `security/_shared_signatures`
hashes their frames into a Merkle tree, and only the root is signed. Each frame carries its own proof, so a receiver can
verify the frame without the others.

Why does a live `publish` raise `NoResponders`? `_live_event_check` decides, and `_subscriber_records` finds the durable
subscribers.
"""
