"""The limits on messages and requests that the core and its capabilities share."""

MAX_MESSAGE_BYTES = 64 << 20
"""The maximum size of a message. That much fits into a default mailbox, and protobuf parses it well."""
MIN_BYTES_PER_S = 1 << 20
"""The assumed minimum transfer rate. It extends the deadline of requests whose time in a queue does not count."""
STREAMING_CONCURRENCY = 64
"""The default concurrency of an `@rpc` that streams its reply or has a `key`."""
