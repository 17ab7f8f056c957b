"""The three endings of a request, and how each protocol reports them.

A request is *not started*, *partly done* or *done*. Clients repeat failed requests by themselves, and a handler that
has started may already have placed an order. An error's own `retryable` only says that another attempt could succeed.
So only a request whose handler provably never ran invites a retry, unless its idempotency key leads to a durable turn.

In A2A, a request that is done is a ``COMPLETED`` task. A request that was not started is an error or a ``FAILED`` task,
and a request that is partly done is a ``FAILED`` or ``REJECTED`` task. MCP reports both failures as a result with
``isError``. Over HTTP, the status is the error's `code`, such as 403 for `Refused`, and 503 for an agent that is not
running.

OpenAI's clients, Vercel's AI SDK and LiteLLM retry the statuses 408, 409, 429 and from 500 up, and only OpenAI's
clients obey ``x-should-retry``. A request that is partly done therefore gets 424 (Failed Dependency) in their place.

The text of a handler's exception can hold a secret, or the data of another user. A client therefore sees only the texts
of `Refused` and of the errors that agentbus has written for callers. For any other error it gets an id, which the
gateway logs together with the text.
"""

from __future__ import annotations

import secrets
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import mcp_types
from a2a import types as a2a
from a2a.utils.errors import InternalError
from starlette.responses import JSONResponse, Response

from .._lowlevel import get_logger
from ..errors import AgentBusError, AllFailed, HandlerFailed, InvalidBid, NoBids, Refused, TurnCancelled, error_text

FINISH_REASONS = {"AnswerCutOff": "length", "AnswerFiltered": "content_filter"}
"""The errors of models that the chat API regards as ordinary ends of an answer."""
_LOGGED = ". The agent logs the details at the level info"
KNOWN_CAUSES = {
    "ModelRefused": f"the agent's model has refused the request, for example because the question is too long{_LOGGED}",
    "ModelUnavailable": f"the agent's model is not available{_LOGGED}",
    "AnswerBroken": f"the answer of the agent's model broke off{_LOGGED}",
    "AnswerCutOff": "the answer has reached its maximum length",
    "AnswerFiltered": "a content filter has blocked the answer",
    "SessionFull": "the question does not fit into its session. Send a shorter question, or start another chat",
    "SessionLost": "another request has taken over the session",
    "Cancelled": "the agent's work was cancelled",
    "Lost": "the agent's process has stopped responding",
}
"""What clients read instead of an error's own text, by the name of its class.

Only that name travels with a `HandlerFailed`, and an application may have its own class with the same name.
"""
QUOTING_ERRORS = (AllFailed, InvalidBid, NoBids)
"""The errors of agentbus whose texts quote the exceptions of other handlers."""
PARTLY_DONE = ". The agent may have done part of the work, so check before you retry the request"
PARTLY_DONE_STATUS = 424
MCP_ENDING = "agentbus/ending"


def concealed(text: str, subject: str = "the agent") -> str:
    """Log the text of an error, and return a sentence with the id under which an operator can find that text."""
    error_id = secrets.token_hex(8)
    get_logger("agentbus").warning("a gateway's client has received an error id", error_id=error_id, error=text)
    return f"{subject} has failed. The gateway's operator can find the cause in the log, under the id {error_id}"


@dataclass(frozen=True)
class Ending:
    """How a request has ended.

    Attributes:
        error: None if the request is done.
        started: Whether the handler may have run.
        text: The text of the answer so far, if the client has not received it yet.
        is_resumable: Whether a retry with the request's idempotency key would reopen or join its durable turn.
    """

    error: AgentBusError | None = None
    started: bool = False
    text: str = ""
    is_resumable: bool = False

    @property
    def name(self) -> str:
        return "done" if self.error is None else "partly_done" if self.started else "not_started"

    @property
    def invites_retry(self) -> bool:
        if self.error is None or not self.error.retryable:
            return False
        # The gateway stores any other ending as the key's final response.
        is_unfinished = self.status == PARTLY_DONE_STATUS and self.finish_reason is None
        return not self.started or (self.is_resumable and is_unfinished)

    @cached_property
    def message(self) -> str:
        assert self.error is not None
        text = (
            error_text(self.error).encode(errors="replace").decode()
        )  # It may quote a lone surrogate from the request.
        if self._cause in KNOWN_CAUSES:
            text = f"{self._cause}: {KNOWN_CAUSES[self._cause]}"
        elif not self._is_public:
            text = concealed(f"{type(self.error).__name__}: {text}")
        if self.started and self.status == PARTLY_DONE_STATUS:
            return f"{text.rstrip('.').removesuffix(PARTLY_DONE)}{PARTLY_DONE}"  # Another gateway may have added it.
        return text

    @property
    def _is_public(self) -> bool:
        if isinstance(self.error, HandlerFailed):
            return not self.error.error_type  # Without a type, agentbus has written the text.
        return not isinstance(self.error, QUOTING_ERRORS)

    @property
    def _cause(self) -> str:
        """The name of the error's class in the agent's process."""
        return self.error.error_type if isinstance(self.error, HandlerFailed) else type(self.error).__name__

    # -- HTTP and the chat API -----------------------------------------------------------------------------------------

    @property
    def status(self) -> int:
        assert self.error is not None
        if self._cause == "SessionFull":
            return 400
        code = self.error.code
        return PARTLY_DONE_STATUS if self.started and (code in (408, 409, 429) or code >= 500) else code

    @property
    def headers(self) -> dict[str, str]:
        """OpenAI's clients repeat a request after any status from 500 up, unless ``x-should-retry`` forbids that."""
        return {"x-should-retry": "true", "retry-after": "1"} if self.invites_retry else {"x-should-retry": "false"}

    @property
    def finish_reason(self) -> str | None:
        """The chat API's reason for the end of an answer, or None if that API must report an error."""
        return "stop" if self.error is None else FINISH_REASONS.get(self._cause)

    @property
    def http_error(self) -> dict[str, Any]:
        error = {"message": self.message, "type": type(self.error).__name__, "code": self.status, "ending": self.name}
        return error | ({"text": self.text} if self.text else {})

    def http_response(self) -> Response:
        return JSONResponse({"error": self.http_error}, self.status, self.headers)

    # -- MCP -----------------------------------------------------------------------------------------------------------

    def mcp_result(self) -> mcp_types.CallToolResult:
        if self.error is None:
            return mcp_types.CallToolResult(content=[mcp_types.TextContent(text=self.text)], is_error=False)
        texts = [f"{type(self.error).__name__}: {self.message}", self.text and f"The answer so far:\n{self.text}"]
        content: list[Any] = [mcp_types.TextContent(text=text) for text in texts if text]
        return mcp_types.CallToolResult(content=content, is_error=True, _meta={MCP_ENDING: self.name})

    # -- A2A -----------------------------------------------------------------------------------------------------------

    @property
    def a2a_state(self) -> a2a.TaskState:
        if self.error is None:
            return a2a.TaskState.TASK_STATE_COMPLETED
        if isinstance(self.error, TurnCancelled):
            return a2a.TaskState.TASK_STATE_CANCELED
        return a2a.TaskState.TASK_STATE_REJECTED if isinstance(self.error, Refused) else a2a.TaskState.TASK_STATE_FAILED

    @property
    def a2a_metadata(self) -> dict[str, str]:
        return {"error": type(self.error).__name__, "ending": self.name}

    def a2a_error(self, **data: str) -> InternalError:
        """Return the error of a request that has no ended task to show."""
        return InternalError(f"{type(self.error).__name__}: {self.message}", self.a2a_metadata | data)
