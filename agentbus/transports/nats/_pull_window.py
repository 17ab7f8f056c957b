"""Limits the bytes that the readers of one connection have requested and not yet received.

nats-server closes a connection as a slow consumer when 64 MB wait for it, and everything else on the connection waits
behind those bytes. The readers therefore share one budget, in equal parts.

A reader counts messages, because the server reports exactly how many messages a request did not deliver. It converts
its share into messages with an estimate of their size. Each request also has a limit in bytes, which applies when
large messages follow small ones.
"""

from __future__ import annotations

from .._interface import Headers

CONNECTION_BYTES = 16 << 20
"""The budget of a connection. Each reader may request one message, even if that message exceeds the reader's share."""
READER_BYTES = 8 << 20
"""The largest share of one reader."""
UNKNOWN_BYTES = 1 << 20
"""The assumed size of a message before the first message has arrived."""
OVERHEAD_BYTES = 512
"""The allowance for the subjects and headers of a message, which the server counts too."""


class PullWindow:
    """The open pull requests of one reader. It does no I/O.

    Args:
        windows: The windows of the connection. This window is one of them until `close`.

    Attributes:
        requested: The number of messages that the open requests may still deliver.
        message_bytes: A decaying maximum of the sizes of recent messages.
    """

    def __init__(self, windows: set[PullWindow]) -> None:
        self._windows = windows
        self.requested = 0
        self.message_bytes = UNKNOWN_BYTES
        windows.add(self)

    def close(self) -> None:
        """Release this reader's share to the other readers."""
        self._windows.discard(self)

    @property
    def _share_bytes(self) -> int:
        return min(READER_BYTES, CONNECTION_BYTES // max(1, len(self._windows)))

    def next_request(self, capacity: int, held: int = 0) -> dict[str, int] | None:
        """Return the limits of the next pull request, or None if no request is due.

        Args:
            capacity: The number of messages that the reader can hold.
            held: The number of messages that it holds now.
        """
        share_bytes = self._share_bytes
        fitting = max(1, share_bytes // (self.message_bytes + OVERHEAD_BYTES))
        batch = min(fitting, capacity - held) - self.requested
        # To save requests, wait until half of the window is free, unless no request is open.
        if batch <= 0 or (self.requested and 2 * batch < min(fitting, capacity)):
            return None
        # A request for one message has no limit in bytes, so that a message larger than the share arrives too.
        return {"batch": 1} if batch == 1 else {"batch": batch, "max_bytes": share_bytes}

    def sent(self, batch: int) -> None:
        """Record a request for `batch` messages."""
        self.requested += batch

    def received(self, size: int) -> None:
        """Record a message with a body of `size` bytes."""
        if self.requested:
            self.requested -= 1
        decayed = self.message_bytes * 7 // 8
        self.message_bytes = size if size > decayed else decayed or 1

    def request_ended(self, status: Headers) -> bool:
        """Record a status message, and return whether it is the ordinary end of a request."""
        description = status.get("Description", "")
        if "MaxBytes" in description:
            # The estimate was too low. If this repeats, the batches shrink to one message.
            self.message_bytes = min(READER_BYTES, 4 * (self.message_bytes + OVERHEAD_BYTES))
        elif status["Status"] not in ("404", "408") and description != "Batch Completed":
            return False
        undelivered = status.get("Nats-Pending-Messages", "")
        self.requested = max(0, self.requested - int(undelivered)) if undelivered.isdigit() else 0
        return True

    def reset(self) -> None:
        """Forget the open requests, which will deliver nothing more."""
        self.requested = 0
