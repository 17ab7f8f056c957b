"""Running agents on a node: mailboxes, workers, start, restart and stop, discovery."""

__all__: list[str] = []
