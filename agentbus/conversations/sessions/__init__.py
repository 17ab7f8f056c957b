"""Sessions store the conversation histories of agents in the realm's storage.

* `session` opens a conversation for one turn at a time, and yields its `Session`.
* `list_sessions`, `read_session`, `delete_session` and `SessionInfo` are for administration.
* `SessionFull` and `SessionLost` are the errors of sessions.

Where to look:

* Which turn gets a session next? `_turn_queue` waits, `_queue_machine` orders the turns, and `_turns/_held_sessions`
  releases the sessions of an ended turn.
* Which history does a turn use if a client supplies one? See `_named_chat`, `_chat_tree` and `_supplied_history`.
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
