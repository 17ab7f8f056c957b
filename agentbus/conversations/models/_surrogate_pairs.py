"""Whole characters out of a model's text, which some servers cut in the middle of one. Pure."""

from __future__ import annotations


class Characters:
    """Joins the halves of characters beyond U+FFFF that come in two pieces."""

    def __init__(self) -> None:
        self._half = ""

    def take(self, text: str) -> str:
        """The text with the half that came before it, and without one at its end. A half alone becomes ``\\ufffd``."""
        text, self._half = self._half + text, ""
        if text and "\ud800" <= text[-1] <= "\udbff":
            text, self._half = text[:-1], text[-1]
        return text if text.isascii() else text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")

    def end(self) -> str:
        """What is left at the end of the answer."""
        return "\ufffd" if self._half else ""
