"""Converts what an external MCP server sends into text for a model, and notes whatever text cannot hold."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any

import httpx2
import mcp_types
from pydantic import ValidationError

from .._support._http_errors import HttpFailure
from ..conversations.tools._result_formatting import FailureText, StructuredText
from ._external import SameOriginClient, describe_status

ERROR_BYTES = 64 << 10
"""Maximum bytes that are read of an error response."""
OVERLOADED = "agentbus: the HTTP server is unavailable"
"""The `data` of a JSON-RPC error whose HTTP status means an outage."""


def text_of_result(result: mcp_types.CallToolResult) -> str:
    """Return the text of a result, followed by its structured content unless the text already has that data."""
    texts, data = list(map(_text_of_block, result.content)), result.structured_content
    if data is not None and not _is_repeated(data, texts):
        texts.append(json.dumps(data, ensure_ascii=False))
    text = "\n".join(filter(None, texts))
    if result.is_error:
        return FailureText(text or "The tool failed.").internal()  # Most servers report their exceptions like this.
    structured = StructuredText(text or "Done.")
    structured.data = json.dumps(data) if isinstance(data, dict) else ""
    return structured


def _is_repeated(data: Any, texts: list[str]) -> bool:
    """The official SDK wraps a value that is not an object in ``result``, and sends a list as one block per item."""
    values = list(map(_parsed, texts))
    wrapped = [*texts, *values, texts, values] if texts else []
    return data in values or any(data == {"result": each} for each in wrapped)


def _parsed(text: str) -> Any:
    try:
        return json.loads(text)
    except ValueError, RecursionError:
        return text


def _text_of_block(block: mcp_types.ContentBlock) -> str:
    match block:
        case (
            mcp_types.TextContent(text=text)
            | mcp_types.EmbeddedResource(resource=mcp_types.TextResourceContents(text=text))
        ):
            return text
        case mcp_types.ResourceLink():
            return f"[resource: {_listed(block.uri, block.title or block.name, block.description)}]"
        case mcp_types.EmbeddedResource():
            return f"[resource left out: {_listed(block.resource.uri, block.resource.mime_type)}]"
        case _:
            return f"[{block.type} left out: {block.mime_type}]"


def _listed(*facts: str | None) -> str:
    return ", ".join(filter(None, facts))


class McpHttpClient(SameOriginClient):
    """Puts the status and the body of an HTTP error into a JSON-RPC error, because the SDK would drop both."""

    async def send(self, request: httpx2.Request, **options: Any) -> httpx2.Response:
        response = await super().send(request, **options)
        if request.method != "POST" or not response.is_error:
            return response
        body = await _start_of(response)
        code = mcp_types.METHOD_NOT_FOUND if response.status_code == 404 else mcp_types.INTERNAL_ERROR
        error = mcp_types.ErrorData(code=code, message=body.decode(errors="replace"))
        with suppress(ValidationError):
            error = mcp_types.JSONRPCError.model_validate_json(body).error
        error.message = describe_status(response, error.message)
        if HttpFailure(response.status_code, "").is_outage:
            error.data = OVERLOADED
        reply = {"jsonrpc": "2.0", "id": None, "error": error.model_dump(mode="json", exclude_none=True)}
        return httpx2.Response(response.status_code, json=reply, request=response.request)


async def _start_of(response: httpx2.Response) -> bytes:
    body = b""
    try:
        async for chunk in response.aiter_bytes():
            if len(body := body + chunk) >= ERROR_BYTES:
                break
    finally:
        await response.aclose()
    return body
