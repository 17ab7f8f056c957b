"""Language-model agents with streaming replies, tool calls, sessions and budgets.

* `Model` calls an OpenAI-compatible server or a function. `talk` streams the answer, and `ask` returns it whole.
* `Hosted` runs an agent of Pydantic AI, the OpenAI Agents SDK or LangGraph. `langchain_tools` gives a graph the tools
  of other agents.
* `Budget` limits what model calls may cost. `declare` lets a budget pay for messages, and `BudgetWarning` is published
  when 80 % is spent.
* `tool` marks a method that models may call. `two_of` requires the approval of two people.
* `session` opens a `Session`, the conversation history in the realm's storage. Agents usually call
  ``ctx.session(name)``.
* `wanted` selects the tools of other agents. Agents usually call ``ctx.tools(text)``.
* `Ask`, `Attachment` and `Part` are the messages for a question, its images, and the chunks of its answer.
* `user_of` returns the person for whom a gateway has sent the current request.
* `AnswerInvalid` is raised by `ask` when the model does not produce the requested type.

This package needs the ``models`` extra: ``pip install "agentbus-network[models]"``.

`_tool_loop` joins the subpackages `models/`, `tools/`, `sessions/` and `budgets/`. `sharing/` lets other nodes call a
model.

Where to look:

* What does a model receive after a failed turn? `_tool_loop` closes the turn, and `_history_repair` builds the request.
* When is a model call or a tool call retried? `_outages` and `tools/_outages` decide, and `_turns/_waiting_callers`
  checks whether a caller still waits.
"""

from __future__ import annotations

from ..approvals import two_of
from ..errors import ConfigurationError

try:
    import pydantic as _  # noqa: F401
except ModuleNotFoundError:
    raise ConfigurationError('conversations need pydantic: pip install "agentbus-network[models]"') from None

from ._chat_types import Call, Said, Usage
from ._handled_request import user_of
from ._model_agent import Model
from ._remote_errors import AnswerInvalid
from ._wire_messages import Ask, Attachment, Part
from .budgets import Budget, BudgetWarning, declare
from .hosting import Hosted, langchain_tools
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
    "Hosted",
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
    "langchain_tools",
    "list_sessions",
    "session",
    "tool",
    "two_of",
    "user_of",
    "wanted",
]
