"""Read a nats-server configuration into a dict, and write a dict back. This module does no I/O.

agentbus writes each setting as one line with a JSON value, which nats-server reads. Operators edit these files in the
wider syntax of nats-server, so the reader also accepts comments, includes, blocks of several lines, sizes such as
``20GB``, and words without quotes. Included files are not read. Only comments on their own top-level line are kept.

Reference: NATS documentation, "Configuration file format".
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from typing import Any, cast

from ...errors import ConfigurationError

Settings = dict[str, Any]


class Verbatim(str):
    """Text that is written without quotes.

    As a value, it is a word such as ``$PASSWORD``, which quotes would change. As a key, it is a comment or an
    ``include``, which has no value, and keeps its place because later settings override earlier ones.
    """

    __slots__ = ()


_COMMENT = r"(?:#|//)[^\r\n]*"
_QUOTED = r"""(?:"(?:[^"\\]|\\[tnr"\\]|\\x[0-9A-Fa-f]{2})*"|'[^']*')"""
_NUMBER = r"(?i)(-?[0-9]+)(?:(\.[0-9]+)|([kmgtpe])(i?b?))?(?=[\s,;\]}#]|\Z)"
_WORD = r"""[^\s,;\]}"'][^\s,;\]}]*"""
_BLOCK = r"(?s)\((.*?\n)\)(?=\r?\n|\Z)"
_ESCAPES = {b"t": b"\t", b"n": b"\n", b"r": b"\r", b'"': b'"', b"\\": b"\\"}


def include(path: str) -> Verbatim:
    """Return the key that includes another file."""
    return Verbatim(f"include '{path}'" if "'" not in path else f'include "{path}"')


def parse_config(text: str, name: object = "server.conf") -> Settings:
    """Return the settings in their order. Raises `ConfigurationError`, which calls the file `name`."""
    return _Parser(text, name).settings(top_level=True)


def overridden(settings: Settings, changed: Mapping[str, Any]) -> Settings:
    """Return the settings with changes, which come last so that they also override included files."""
    return {**{key: value for key, value in settings.items() if key not in changed}, **changed}


def config_text(settings: Mapping[str, Any]) -> str:
    """Format settings with one line for each."""
    return "".join(f"{_entry(key, value, quoted=not key.isidentifier())}\n" for key, value in settings.items())


def _entry(key: str, value: object, *, quoted: bool = True) -> str:
    return key if isinstance(key, Verbatim) else f"{_value(key) if quoted else key}: {_value(value)}"


def _value(value: object) -> str:
    if isinstance(value, Verbatim):
        return value
    if isinstance(value, str):  # nats-server lacks JSON's escapes \u, \b and \f.
        escaped = re.sub(rb'["\\]', rb"\\\g<0>", value.encode(errors="surrogateescape"))
        return '"' + re.sub(rb"[^ -~]", lambda byte: b"\\x%02x" % byte[0][0], escaped).decode() + '"'
    if isinstance(value, Mapping):
        return "{" + ", ".join(_entry(*each) for each in cast("Mapping[str, object]", value).items()) + "}"
    if isinstance(value, Sequence):
        return "[" + ", ".join(map(_value, cast("Sequence[object]", value))) + "]"
    return json.dumps(value)


def _unquoted(text: str) -> str:
    def unescaped(found: re.Match[bytes]) -> bytes:
        return _ESCAPES.get(found[1]) or bytes.fromhex(found[1][1:].decode())

    if text.startswith('"'):
        return re.sub(rb"\\(x..|.)", unescaped, text[1:-1].encode()).decode(errors="surrogateescape")
    return text[1:-1] if text.startswith("'") else text


class _Parser:
    def __init__(self, text: str, name: object) -> None:
        self._text = text
        self._name = name
        self._position = 0

    def settings(self, *, top_level: bool = False) -> Settings:
        settings: Settings = {}
        while True:
            self._take(r"[\s,;{}]*" if top_level else r"[\s,;]*")  # A whole file may be a JSON object.
            if self._take(r"\Z" if top_level else r"\}"):
                return settings
            if comment := self._take(_COMMENT):
                if top_level:
                    settings[Verbatim(comment[0])] = None
                continue
            if self._take(r"(?i)include[ \t]+"):
                key, value = include(_unquoted(self._expect(f"{_QUOTED}|{_WORD}"))), None
            else:
                key = _unquoted(self._expect(rf"""{_QUOTED}|[^\s:="']+"""))
                self._take(r"\s*[:=]?\s*")
                value = self._value()
            settings.pop(key, None)  # The last of several equal keys counts.
            settings[key] = value
            self._take(rf"[ \t,;]*{_COMMENT}")

    def _value(self) -> object:
        if self._take(r"\{"):
            return self.settings()
        if self._take(r"\["):
            return self._list()
        if found := self._take(_QUOTED):
            return _unquoted(found[0])
        if found := self._take(_BLOCK):
            return found[1]
        if found := self._take(_NUMBER):
            digits, fraction, prefix, binary = found.groups()
            if prefix:
                return int(digits) * (1024 if binary else 1000) ** ("kmgtpe".index(prefix.lower()) + 1)
            return float(found[0]) if fraction else int(digits)
        word = self._expect(_WORD)
        return {"true": True, "false": False}.get(word, Verbatim(word))

    def _list(self) -> list[object]:
        values: list[object] = []
        while True:
            self._take(rf"(?:[\s,]|{_COMMENT})*")
            if self._take(r"\]"):
                return values
            values.append(self._value())

    def _take(self, pattern: str) -> re.Match[str] | None:
        if found := re.compile(pattern).match(self._text, self._position):
            self._position = found.end()
        return found

    def _expect(self, pattern: str) -> str:
        if found := self._take(pattern):
            return found[0]
        line = self._text.count("\n", 0, self._position) + 1
        raise ConfigurationError(
            f"{self._name} has a syntax error in line {line}. Correct it, and check the file with nats-server -t."
        )
