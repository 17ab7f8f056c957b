"""What agents remember of their conversations, in the realm's storage.

* `session`: continues a conversation, one turn at a time; `Session` is its history
* `list_sessions`, `read_session`, `delete_session`: for those who look after them; `SessionInfo`
* `SessionFull`, `SessionLost`: its errors
"""

from __future__ import annotations

from ._model import Overflow, SessionFull, SessionInfo, SessionLost
from ._open_and_list import delete_session, list_sessions, read_session, session
from ._session import Session, Summarize

__all__ = [
    "Overflow",
    "Session",
    "SessionFull",
    "SessionInfo",
    "SessionLost",
    "Summarize",
    "delete_session",
    "list_sessions",
    "read_session",
    "session",
]
