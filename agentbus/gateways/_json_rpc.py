"""Lets a JSON-RPC request be repeated under an idempotency key.

The clients of MCP and A2A choose a new ``id`` for each attempt. So a repetition is compared without that id, and the
stored response is rewritten to carry the id of the repetition.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from typing import Any

_PER_ATTEMPT = ("traceparent", "tracestate", "baggage")
_MESSAGE = re.compile(rb"^(data: ?)?(\{.*\})(?=\r?$)", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class RpcAttempt:
    """The fields of a JSON-RPC request that the response repeats.

    Attributes:
        step: MCP's ``requestState``, which tells the second request of a call with an approval from the first.
    """

    id: object
    progress_token: object
    step: str

    @classmethod
    def take_from(cls, request: Any) -> RpcAttempt | None:
        """Remove the fields that differ between attempts from a parsed body. Return None if it is not JSON-RPC."""
        if "jsonrpc" not in _object(request):
            return None
        params = _object(request.get("params"))
        meta = {name: value for name, value in _object(params.get("_meta")).items() if name not in _PER_ATTEMPT}
        params["_meta"] = meta
        return cls(request.pop("id", None), meta.pop("progressToken", None), str(params.get("requestState") or ""))

    def addressed(self, body: bytes) -> bytes:
        """Return a JSON body, or server-sent events, as the response to this attempt."""
        return _MESSAGE.sub(self._rewritten, body)

    def _rewritten(self, line: re.Match[bytes]) -> bytes:
        message = json.loads(line[2])
        if message.get("method") == "notifications/progress":
            if self.progress_token is None:
                return b":"
            changes = {"params": message["params"] | {"progressToken": self.progress_token}}
        else:  # The gateway's own errors also have a code and a message, so they become errors of JSON-RPC.
            changes = {} if "method" in message else {"jsonrpc": "2.0", "id": self.id}
        return line[0] if message | changes == message else (line[1] or b"") + json.dumps(message | changes).encode()


def _object(value: Any) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}  # pyright: ignore[reportUnknownVariableType]
