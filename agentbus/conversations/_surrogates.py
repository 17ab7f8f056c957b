"""Repairs the UTF-16 surrogates that a model server's JSON can contain, and that UTF-8 and protobuf cannot encode."""

from __future__ import annotations


def without_surrogates(text: str) -> str:
    """Join each surrogate pair into one character, and replace each lone surrogate with U+FFFD."""
    return text if text.isascii() else text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")


class SurrogateJoiner:
    """Joins the surrogate pairs that a server has split between two chunks."""

    def __init__(self) -> None:
        self._half = ""

    def take(self, text: str) -> str:
        """Return the text, holding back a high surrogate at its end. A lone surrogate becomes U+FFFD."""
        text, self._half = self._half + text, ""
        if text and "\ud800" <= text[-1] <= "\udbff":
            text, self._half = text[:-1], text[-1]
        return without_surrogates(text)

    def end(self) -> str:
        """Return what is left at the end of the answer."""
        return "\ufffd" if self._half else ""
