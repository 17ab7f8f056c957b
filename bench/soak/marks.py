"""Count how often each message arrived. Each count takes one byte, so the record itself uses very little memory."""

from __future__ import annotations

MOST = 255


class Marks:
    """Counts the messages of each sender by their number, up to `MOST`."""

    def __init__(self) -> None:
        self._counts: dict[int, bytearray] = {}

    def add(self, by: int, number: int) -> None:
        """Count one arrival of message `number` from the sender `by`."""
        counts = self._counts.setdefault(by, bytearray())
        if number >= len(counts):
            counts.extend(bytes(number + 1 - len(counts)))
        counts[number] = min(MOST, counts[number] + 1)

    def told(self) -> dict[str, str]:
        """Return all counts in the format that `read` accepts."""
        return {str(by): counts.hex() for by, counts in self._counts.items()}


def read(told: dict[str, str]) -> dict[int, bytes]:
    """The counts by sender and number."""
    return {int(by): bytes.fromhex(counts) for by, counts in told.items()}
