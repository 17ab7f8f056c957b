"""Runs agents on a node: mailboxes, workers, start, restart, stop and service discovery."""

__all__: list[str] = []
