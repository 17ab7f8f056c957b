"""The keys of sessions. Names are as users type them; keys have a small alphabet."""

from __future__ import annotations

from hashlib import sha256
from unicodedata import normalize

from ..._subjects import check_text
from ...errors import SubjectError

LONGEST = 200
"""Characters of a session's name."""
PLACE = "sessions"
"""The token between the agent's name and the session's id."""


def check_session(name: str) -> str:
    """The name with its accents in one form (NFC): systems write the same letter differently.

    Raises:
        SubjectError: it is empty, has more than `LONGEST` characters, or half a character.
    """
    check_text(name, "session")
    name = normalize("NFC", name)
    if not 1 <= len(name) <= LONGEST:
        raise SubjectError(f"session {name[:40]!r} has {len(name)} characters: a session's name has 1 to {LONGEST}")
    try:
        name.encode()
    except UnicodeEncodeError:
        raise SubjectError(f"session {name!r} is not valid Unicode: it has half a character") from None
    return name


def key_of(agent: str, name: str) -> str:
    """The key of an agent's session, by its name as `check_session` returns it. Different names have different keys."""
    return f"{agent}.{PLACE}.{sha256(name.encode()).hexdigest()[:40]}"
