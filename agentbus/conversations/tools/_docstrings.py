"""Splits a docstring in Google, NumPy or Sphinx style into the descriptions of a function and its arguments. Pure."""

from __future__ import annotations

import re
from inspect import cleandoc
from textwrap import dedent

_TITLES = "(?:Args|Arguments|Parameters|Params|Keyword Args|Keyword Arguments|Other Parameters)"
_INDENTED = r"(?:\n(?:[ \t].*)?$)*"
"""All following lines that are indented or empty."""
_GOOGLE = re.compile(rf"^{_TITLES}:[ \t]*$({_INDENTED})\n?", re.MULTILINE)
_GOOGLE_ENTRY = re.compile(rf"^\*{{0,2}}(\w+)(?:[ \t]*\(.*?\))?[ \t]*:(.*{_INDENTED})", re.MULTILINE)
_NUMPY = re.compile(rf"^{_TITLES}[ \t]*\n-{{3,}}[ \t]*$((?:\n(?!.+\n-{{3,}}).*)*)\n?", re.MULTILINE)
_NUMPY_ENTRY = re.compile(rf"^(\w+(?:,[ \t]*\w+)*)[ \t]*(?::.*)?$({_INDENTED})", re.MULTILINE)
_SPHINX = re.compile(
    rf"^:(?:param|parameter|arg|argument|key|keyword) (?:[^:\n]* )?(\w+):(.*{_INDENTED})\n?", re.MULTILINE
)
_SPHINX_TYPE = re.compile(rf"^:type \w+:.*{_INDENTED}\n?", re.MULTILINE)


def read_docstring(text: str) -> tuple[str, dict[str, str]]:
    """The description without the sections about arguments, and the description of each argument by name."""
    text = cleandoc(text)
    entries: list[tuple[str, str]] = _SPHINX.findall(text)
    for section, entry in ((_GOOGLE, _GOOGLE_ENTRY), (_NUMPY, _NUMPY_ENTRY)):
        for body in section.findall(text):
            entries += entry.findall(dedent(body))
    for pattern in (_GOOGLE, _NUMPY, _SPHINX, _SPHINX_TYPE):
        text = pattern.sub("", text)
    arguments = {name.strip(): " ".join(words.split()) for names, words in entries for name in names.split(",")}
    return text.strip(), arguments
