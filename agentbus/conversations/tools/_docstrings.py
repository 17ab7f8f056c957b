"""Splits a Google, NumPy or Sphinx docstring into the description of a tool and the descriptions of its arguments.

griffe parses the arguments. All other text, such as ``Returns:`` and examples, must reach the model as it was written,
because recorded conversations are matched by it. griffe cannot restore that text, and does not report where a section
is. So we cut out the sections about arguments, and pass only those to griffe.

We also remove the types first, because griffe loses an argument whose type has a colon, as in ``x (:obj:`int`): ...``.
A NumPy entry without its type has Google's form. griffe's parser for that form also accepts names that are not ASCII.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from inspect import cleandoc
from textwrap import dedent, indent
from typing import Literal

from ...errors import ConfigurationError

_TITLES = "(?:Args|Arguments|Parameters|Params|Keyword Args|Keyword Arguments|Other Parameters)"
_INDENTED = r"(?:\n(?:[ \t].*)?$)*"
"""All following lines that are indented or empty."""
_GOOGLE = re.compile(rf"^{_TITLES}:[ \t]*$({_INDENTED})\n?", re.MULTILINE)
_GOOGLE_TYPE = re.compile(r"^(\w+) *\(.*?\) *:", re.MULTILINE)
_NUMPY = re.compile(rf"^{_TITLES}[ \t]*\n-{{3,}}[ \t]*$((?:\n(?!.+\n-{{3,}}).*)*)\n?", re.MULTILINE)
_NUMPY_TYPE = re.compile(r"^(\w+(?:, *\w+)*) *(?::.*)?$", re.MULTILINE)
_SPHINX = re.compile(
    rf"^:(?:(?:param|parameter|arg|argument|key|keyword) (?:[^:\n]* )?|type )\w+:.*{_INDENTED}\n?", re.MULTILINE
)


def read_docstring(text: str) -> tuple[str, dict[str, str]]:
    """Return the description of the function, and the description of each argument by name."""
    text = cleandoc(text)
    arguments = dict(entry for field in _SPHINX.findall(text) for entry in _arguments(field, "sphinx"))
    for section, name_and_type in ((_GOOGLE, _GOOGLE_TYPE), (_NUMPY, _NUMPY_TYPE)):
        for body in section.findall(text):
            entries = name_and_type.sub(r"\1:", dedent(body).strip("\n"))
            for names, words in _arguments(f"Args:\n{indent(entries, '    ')}", "google"):
                for name in names.split(",") if section is _NUMPY else [names]:
                    arguments[name.strip()] = words
    for section in (_GOOGLE, _NUMPY, _SPHINX):
        text = section.sub("", text)
    return text.strip(), arguments


def _arguments(section: str, style: Literal["google", "sphinx"]) -> Iterator[tuple[str, str]]:
    try:
        import griffe
    except ImportError:
        raise ConfigurationError('tools need griffe: pip install "agentbus-network[models]"') from None

    for parsed in griffe.Docstring(f"Summary.\n\n{section}").parse(style, warnings=False):
        if isinstance(parsed, griffe.DocstringSectionParameters):
            for argument in parsed.value:
                yield argument.name, " ".join(argument.description.split())
