"""Makes text from other machines safe to print, and quotes words for the shell.

Control characters can clear the screen or set the window title, and bidirectional overrides can make a line read as
something else. This module escapes exactly those characters, and lone surrogates, which UTF-8 cannot encode. Spaces,
hyphens, joiners and emoji stay as they are, so that printed text can be copied.

``agentbus --help`` imports this module, so slow imports are inside the functions.
"""

from __future__ import annotations

import os
import sys

TYPE_CHECKING = False  # avoids the slow import of `typing`
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

_UNSAFE = "[\x00-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff]"
WINDOWS_JSON_HINT = (
    r""". In cmd.exe, write "{\"a\": 1}" instead. In PowerShell, write '{"a": 1}' | agentbus call AGENT TYPE -"""
    if sys.platform == "win32"
    else ""
)
"""The end of an error that recommends single quotes around JSON."""
_SHELL_ESCAPES = {"\\": "\\\\", "'": "\\'", "\n": "\\n", "\t": "\\t", "\r": "\\r"}


def printable(text: str) -> str:
    """Return the text on one line, with unsafe characters escaped. Line breaks and tabs become spaces."""
    return _replace_unsafe(text, lambda character: " " if character in "\t\n\r" else ascii(character)[1:-1])


def printable_lines(text: str) -> str:
    """Like `printable`, but keep line breaks and tabs, as in a traceback."""
    text = text.replace("\r\n", "\n")
    return _replace_unsafe(text, lambda character: character if character in "\t\n" else ascii(character)[1:-1])


def json_text(
    value: object,
    *,
    indent: int | None = None,
    ensure_ascii: bool = False,
    default: Callable[[Any], Any] | None = None,
) -> str:
    """Return valid JSON that is safe to print and parses to the same strings. See `json.dumps` for the options.

    NaN and the infinities become the strings ``"NaN"``, ``"Infinity"`` and ``"-Infinity"``, as in protobuf's JSON
    mapping. The result is ASCII if standard output cannot encode it otherwise.
    """
    import json

    try:
        text = json.dumps(value, indent=indent, ensure_ascii=ensure_ascii, default=default, allow_nan=False)
    except ValueError:
        finite = json.loads(json.dumps(value, default=default), parse_constant=str)
        text = json.dumps(finite, indent=indent, ensure_ascii=ensure_ascii)
    if ensure_ascii:
        return text
    # Python's `splitlines` would cut a JSON line at these two separators.
    text = text.replace("\u2028", "\\u2028").replace("\u2029", "\\u2029")
    text = _replace_unsafe(text, lambda character: character if character == "\n" else f"\\u{ord(character):04x}")
    return text if _is_encodable(text) else json_text(value, indent=indent, ensure_ascii=True, default=default)


def shell_word(word: str | os.PathLike[str]) -> str:
    """Quote one argument for the shell, if it needs quotes. Unsafe characters get the ``$'...'`` form."""
    import shlex

    text = os.fspath(word)
    if not isinstance(word, str) and text.startswith("-"):
        text = f"./{text}"  # a command would take the path for an option
    if sys.platform == "win32" and not needs_escapes(text) and not set(text) & set('"%$`!\u201c\u201d\u201e'):
        # cmd.exe knows only double quotes. The excluded characters would be special inside them.
        plain = text.replace("\\", "/")
        return text if shlex.quote(plain) == plain else f'"{text}"'
    if not needs_escapes(text):
        return shlex.quote(text)
    return f"$'{''.join(map(_shell_escaped, text))}'"


def shell_command(*words: str | os.PathLike[str]) -> str:
    """Join words to a command that can be pasted into a shell."""
    return " ".join(map(shell_word, words))


def listed_name(name: str) -> str:
    """Return a name for a listing. It is quoted for the shell only if it could not be copied as it is."""
    return shell_word(name) if needs_escapes(name) or name != name.strip() or name.startswith("$'") else name


def needs_escapes(text: str) -> bool:
    """Whether printing would change the text."""
    return printable(text) != text or not _is_encodable(text)


def _replace_unsafe(text: str, replacement: Callable[[str], str]) -> str:
    if text.isprintable():
        return text
    import re

    return re.sub(_UNSAFE, lambda found: replacement(found[0]), text)


def _is_encodable(text: str) -> bool:
    try:
        text.encode(getattr(sys.stdout, "encoding", None) or "utf-8")
    except UnicodeEncodeError:
        return False
    return True


def _shell_escaped(character: str) -> str:
    """Write bytes instead of ``\\u`` escapes, which older shells and the C locale do not know."""
    if character in _SHELL_ESCAPES or not needs_escapes(character):
        return _SHELL_ESCAPES.get(character, character)
    errors = "surrogateescape" if "\udc80" <= character <= "\udcff" else "surrogatepass"
    return "".join(f"\\x{byte:02x}" for byte in character.encode("utf-8", errors))
