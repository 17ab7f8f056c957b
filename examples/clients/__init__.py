"""Clients that use only a NATS library. See docs/guides/clients.md."""
