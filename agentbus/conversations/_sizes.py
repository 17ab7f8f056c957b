"""Measures requests in bytes, converts bytes to tokens by the server's counts, and cuts texts to a size. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from ._chat_values import Offer, Said

AROUND = 16
"""Bytes, or tokens at most, that a server adds around each message and tool."""
IMAGE = 4096
"""The bytes of text that an image counts as, and the tokens that a budget reserves for it."""
SHORTEST_RESULT = 80
"""Bytes that a tool's result keeps in any case: enough for the note that it was cut."""


def bytes_of(text: str) -> int:
    """Bytes of the text in UTF-8."""
    return len(text) if text.isascii() else len(text.encode("utf-8", "replace"))


def size_of(said: Said) -> int:
    """Bytes that a message adds to a request."""
    if said.withheld:
        return AROUND
    size = bytes_of(said.text) + AROUND
    if said.calls or said.extra or said.images:
        size += sum(bytes_of(call.name + call.arguments) + AROUND for call in said.calls)
        size += bytes_of(said.extra) + IMAGE * len(said.images)
    return size


def request_size(said: Sequence[Said], offers: Sequence[Offer] = ()) -> int:
    """Bytes of a request. No token is shorter than a byte, so this is also a limit of its tokens."""
    tools = sum(bytes_of(f"{offer.name}{offer.description}{offer.schema}") + AROUND for offer in offers)
    return sum(map(size_of, said)) + tools


@dataclass(frozen=True, slots=True)
class Scale:
    """Estimates tokens from one request that the server has counted: its `size` in bytes, and its `tokens`."""

    size: int = 0
    tokens: int = 0

    @classmethod
    def of(cls, said: Sequence[Said]) -> Scale:
        """The scale by the latest count in a history. Without one, a token has four bytes."""
        return next((cls(*each.counted) for each in reversed(said) if all(each.counted)), cls())

    @property
    def _per_byte(self) -> float:
        # A short request consists mostly of the server's template, so its ratio says little about further text.
        return (self.tokens + 250) / (self.size + 1000)

    def tokens_of(self, size: int) -> int:
        """The tokens of a request of so many bytes. They are never more than its bytes, whatever was counted."""
        return min(size, round(self.tokens + (size - self.size) * self._per_byte))

    def size_of(self, tokens: int) -> int:
        """The bytes of a request of so many tokens."""
        return max(tokens, round(self.size + (tokens - self.tokens) / self._per_byte))


def head(text: str, size: int) -> str:
    """The start of a text: whole characters of at most `size` bytes."""
    return text.encode("utf-8", "replace")[: max(size, 0)].decode("utf-8", "ignore")


def cut(text: str, size: int) -> str:
    """The text in at most `size` bytes, with a note at its end if something was left out."""
    if bytes_of(text) <= size:
        return text
    note = f"\n[cut here for lack of room: it had {len(text)} characters]"
    return head(text, size - len(note)) + note


def shared(texts: Sequence[str], room: int) -> list[str]:
    """The texts in `room` bytes together. Short ones stay whole, and the long ones share the rest equally."""
    sizes = sorted(map(bytes_of, texts))
    for number, size in enumerate(sizes):
        share = room // (len(sizes) - number)
        if size > share:
            return [cut(text, max(share, SHORTEST_RESULT)) for text in texts]
        room -= size
    return list(texts)
