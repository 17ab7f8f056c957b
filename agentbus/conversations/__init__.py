"""Agents that talk: a language model answers, calls tools, and remembers what was said.

* `Model`: any OpenAI-compatible server, or a function; `talk` streams a turn, and `ask` returns its whole answer
* `Budget`: what its calls may cost; `declare` lets one pay for messages; `BudgetWarning` comes at 80 %
* `tool`: marks a method that models may call; `two_of`: an approval that it needs of two people
* `session`, `Session`: what was said, kept in the realm's storage; usually by ``ctx.session(name)``
* `wanted`: the tools of other agents; usually by ``ctx.tools(text)``
* `Ask`, `Attachment`, `Part`: a question to an agent that talks, its images, and the parts of its answer
* `AnswerInvalid`: the error of `ask` when the model does not write the type that was asked for

Needs the extra ``models``: ``pip install 'agentbus-network[models]'``.
"""

from __future__ import annotations

from ..approvals import two_of
from ..errors import ConfigurationError

try:
    import pydantic as _  # noqa: F401
except ModuleNotFoundError:
    raise ConfigurationError("conversations need pydantic: pip install 'agentbus-network[models]'") from None

from ._chat_values import Call, Said, Usage
from ._codec import Ask, Attachment, Part
from ._model_agent import Model
from ._remote_errors import AnswerInvalid
from .budgets import Budget, BudgetWarning, declare
from .models._scripted_server import Fault, ScriptedServer
from .sessions import Overflow, Session, SessionFull, SessionLost, delete_session, list_sessions, session
from .tools import tool, wanted

__all__ = [
    "AnswerInvalid",
    "Ask",
    "Attachment",
    "Budget",
    "BudgetWarning",
    "Call",
    "Fault",
    "Model",
    "Overflow",
    "Part",
    "Said",
    "ScriptedServer",
    "Session",
    "SessionFull",
    "SessionLost",
    "Usage",
    "declare",
    "delete_session",
    "list_sessions",
    "session",
    "tool",
    "two_of",
    "wanted",
]
