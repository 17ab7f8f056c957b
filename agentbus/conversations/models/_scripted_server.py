"""An OpenAI-compatible server with scripted answers, for tests and for demos without a key::

    async def script(messages, tools):
        yield "Hello"
        yield Fault()  # breaks off in the middle of a token

    async with ScriptedServer(script, strict=True) as server:
        model = Model("any", url=server.url)

From the shell, run ``python -m agentbus.conversations.models._scripted_server --port 0``. The server prints its URL and
echoes each question (see `Parrot`). It listens on loopback only, and handles one request per connection.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import aclosing, suppress
from http.client import responses
from typing import Any, Self, cast

from ..._concurrency._tasks import OwnedTasks, cancel_and_wait
from ._function_model import Function, check, results
from ._openai_chat_format import Form
from ._scripted_chunks import Chunk, Fault, Parrot, ScriptedAnswer

MAY_FOLLOW = {
    "": ("system", "user"),
    "system": ("user",),
    "user": ("assistant",),
    "assistant": ("user", "tool"),
    "tool": ("tool", "assistant"),
}
"""The roles that may follow each role. The empty role is the start of the history."""


__all__ = ["Chunk", "Fault", "Parrot", "ScriptedServer"]

MOST = 64 << 20
"""Maximum bytes of a request."""
KEPT = 1000


class ScriptedServer:
    """An OpenAI-compatible server with scripted answers, for tests. Use it with ``async with``.

    Args:
        script: A function as for `Model`, which may also yield a `Fault`. The default, a `Parrot`, echoes the question.
        port: The port, or 0 for any free port.
        pause_s: The pause before each word.
        strict: Whether histories that a real server would refuse get status 400. A system message may appear only at
            the start, user and assistant messages must alternate, and no message may be empty. Each tool call needs its
            own id, a JSON object as arguments, and one result. The last message must be a question or a tool result.
        context: The context window, with one token per word, or 0 for no limit. Longer requests get
            ``context_length_exceeded``.

    Attributes:
        url: The URL to pass to `Model`, once the server has started.
        requests: The last 1,000 requests.
        refused: The reasons for the last 1,000 refusals by `strict`.
        left: The number of clients that disconnected early.
    """

    def __init__(
        self,
        script: Function | None = None,
        *,
        port: int = 0,
        pause_s: float = 0.0,
        strict: bool = False,
        context: int = 0,
    ) -> None:
        self._script = script or Parrot()
        check(self._script)
        self._port = port
        self._pause_s = pause_s
        self._strict = strict
        self._context = context
        self._connections: set[asyncio.Task[None] | None] = set()
        self.url = ""
        self.requests: deque[Form] = deque(maxlen=KEPT)
        self.refused: deque[str] = deque(maxlen=KEPT)
        self.left = 0

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._connected, "127.0.0.1", self._port)
        self.url = f"http://127.0.0.1:{self._server.sockets[0].getsockname()[1]}/v1"
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()
        await cancel_and_wait(*self._connections)
        await self._server.wait_closed()

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connection = asyncio.current_task()
        self._connections.add(connection)
        try:
            with suppress(ConnectionError, EOFError, asyncio.LimitOverrunError):
                body = await _read(reader, writer)
                if body is not None:
                    await self._answer_until_left(body, reader, writer)
        finally:
            writer.close()
            self._connections.discard(connection)

    async def _answer_until_left(self, body: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Waits for the end of an answer, and cancels it when the client leaves."""
        async with OwnedTasks() as tasks:
            answer = tasks.spawn(self._answer(body, writer), "scripted answer", expected=ConnectionError)
            tasks.spawn(reader.read(1), "disconnect", expected=OSError)
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            self.left += not answer.done() or isinstance(answer.exception(), ConnectionError)

    async def _answer(self, body: bytes, writer: asyncio.StreamWriter) -> None:
        try:
            request: Form = json.loads(body)
            messages, tools = list[Form](request["messages"]), list[Form](request.get("tools") or [])
            answer = ScriptedAnswer(str(request.get("model")), messages)
        except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
            _send(
                writer,
                400,
                _error(f"the request is not a valid chat completion request: {type(error).__name__}: {error}"),
            )
            return
        self.requests.append(request)
        if error_body := self._refuse(messages, answer.asked):
            _send(writer, 400, error_body)
            return
        stream = _EventStream(writer) if request.get("stream") else None
        try:
            await self._play(answer, stream, writer, (messages, tools))
        except ConnectionError:
            raise
        except Exception as error:  # the script raised
            if stream is None or not stream.begun:
                text = _error(f"the script failed: {type(error).__name__}: {error}")
                _send(writer, 500, text, {"X-Should-Retry": "false"})

    def _refuse(self, messages: Sequence[Form], tokens: int) -> str:
        """The body of the error with which these messages are refused, or an empty string."""
        if self._strict and (reason := refusal(messages)):
            self.refused.append(reason)
            return _error(reason, type="invalid_request_error")
        if 0 < self._context < tokens:
            text = (
                f"This model's maximum context length is {self._context} tokens. "
                f"However, your messages resulted in {tokens} tokens."
            )
            return _error(text, type="invalid_request_error", code="context_length_exceeded")
        return ""

    async def _play(
        self,
        answer: ScriptedAnswer,
        stream: _EventStream | None,
        writer: asyncio.StreamWriter,
        asked: Sequence[list[Form]],
    ) -> None:
        finish = ""
        async with aclosing(results(self._script, *asked)) as pieces:
            async for piece in pieces:
                if isinstance(piece, Fault):
                    finish = piece.finish
                    if finish:
                        break
                    if piece.status and not (stream and stream.begun):
                        _send(writer, piece.status, piece.body or _error("a scripted fault"), piece.headers)
                    elif stream:
                        stream.cut(answer.chunk({"content": "token"}))
                    return
                for delta in answer.deltas(piece):
                    await asyncio.sleep(self._pause_s if "content" in delta else 0)
                    if stream:
                        await stream.send(answer.chunk(delta))
        finish = finish or answer.finish()
        if stream:
            await stream.send(answer.chunk({}, finish))
            await stream.send(answer.last())
            stream.end()
        else:
            _send(writer, 200, json.dumps(answer.whole(finish)))


class _EventStream:
    """Writes server-sent events in chunked encoding. `begun` is true once something has been sent."""

    def __init__(self, writer: asyncio.StreamWriter) -> None:
        self._writer = writer
        self.begun = False

    async def send(self, event: Form) -> None:
        self._write(_chunk(f"data: {json.dumps(event)}\n\n"))
        await self._writer.drain()

    def cut(self, event: Form) -> None:
        """Send only the first half of an event."""
        whole = _chunk(f"data: {json.dumps(event)}\n\n")
        self._write(whole[: len(whole) // 2])

    def end(self) -> None:
        self._write(_chunk("data: [DONE]\n\n") + _chunk(""))

    def _write(self, data: bytes) -> None:
        if not self.begun:
            data = _head(200, {"Content-Type": "text/event-stream", "Transfer-Encoding": "chunked"}) + data
        self.begun = True
        self._writer.write(data)


async def _read(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bytes | None:
    """Return the body of a chat completion request. Answer any other request with an error, and return None."""
    first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").split("\r\n")
    headers = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}
    length = headers.get("content-length", "")
    if not first.startswith("POST ") or not first.split()[1].partition("?")[0].endswith("/chat/completions"):
        _send(writer, 404, _error("this server answers POST /v1/chat/completions"))
    elif not (length.isascii() and length.isdigit()):
        _send(writer, 411, _error("the Content-Length header is required"))
    elif len(length) > 9 or int(length) > MOST:
        _send(writer, 413, _error(f"a request has at most {MOST} bytes"))
    else:
        return await reader.readexactly(int(length))
    return None


def _send(writer: asyncio.StreamWriter, status: int, body: str, headers: Mapping[str, str] | None = None) -> None:
    data = body.encode()
    writer.write(_head(status, {"Content-Type": "application/json", "Content-Length": len(data), **(headers or {})}))
    writer.write(data)


def _head(status: int, headers: Mapping[str, object]) -> bytes:
    lines = [f"HTTP/1.1 {status} {responses.get(status, '')}", "Connection: close"]
    return "\r\n".join([*lines, *(f"{name}: {value}" for name, value in headers.items()), "", ""]).encode("latin-1")


def _chunk(text: str) -> bytes:
    data = text.encode()
    return b"%x\r\n%s\r\n" % (len(data), data)


def _error(text: str, **fields: str) -> str:
    return json.dumps({"error": {"message": text, "type": "scripted", **fields}})


async def _serve(port: int, pause_s: float, strict: bool) -> None:
    async with ScriptedServer(port=port, pause_s=pause_s, strict=strict) as server:
        sys.stdout.write(f"{server.url}\n")
        sys.stdout.flush()
        await asyncio.Event().wait()


def main(arguments: Sequence[str] | None = None) -> None:
    """Runs the server until it is interrupted."""
    parser = argparse.ArgumentParser(
        prog="python -m agentbus.conversations.models._scripted_server",
        description="An OpenAI-compatible server that echoes each question. Set OPENAI_BASE_URL to its URL.",
    )
    parser.add_argument("--port", type=int, default=0, help="port to listen on (default: any free port)")
    parser.add_argument("--pause", type=float, default=0.02, metavar="SECONDS", help="pause before each word")
    parser.add_argument("--strict", action="store_true", help="refuse the histories that real servers refuse")
    given = parser.parse_args(arguments)
    with suppress(KeyboardInterrupt):
        try:
            asyncio.run(_serve(given.port, given.pause, given.strict))
        except (OSError, OverflowError) as error:
            parser.error(f"--port {given.port}: {error}")


def refusal(messages: Sequence[Form]) -> str:
    """Return why a strict server would refuse these messages, or an empty string if it would accept them.

    No server has all of these rules, but each rule is enforced by a hosted API or by the chat template of a common open
    model. A valid history has this form, in which each call has exactly one result::

        system? (user (assistant-with-calls tool+)* assistant)* user (assistant-with-calls tool+)*
    """
    try:
        json.dumps(messages, ensure_ascii=False).encode()
        return next(_faults(messages), "")
    except UnicodeEncodeError:
        return "the messages contain half of a surrogate pair"
    except (TypeError, KeyError, AttributeError) as error:
        return f"the messages are not in the form of chat completions: {type(error).__name__}: {error}"


def _faults(messages: Sequence[Form]) -> Iterator[str]:
    previous = ""
    unanswered: list[str] = []
    for number, message in enumerate(messages):
        role, where = message["role"], f"messages[{number}]"
        if unanswered and role != "tool":
            yield f"{where}: the tool call {unanswered[0]!r} has no result"
        if role not in MAY_FOLLOW[previous]:
            place = f"follow the role {previous!r}" if previous else "come first"
            yield f"{where}: the role {role!r} cannot {place}; user and assistant must alternate"
        if role != "tool":
            yield from (f"{where}: {fault}" for fault in _content_faults(message))
            unanswered = [call["id"] for call in message.get("tool_calls") or ()]
        elif message.get("tool_call_id") not in unanswered:
            yield f"{where}: the result for {message.get('tool_call_id')!r} answers no open tool call"
        elif not isinstance(message.get("content"), str | list):
            yield f"{where}: a tool's result needs content"
        else:
            unanswered.remove(message["tool_call_id"])
        previous = role
    if unanswered:
        yield f"the tool call {unanswered[0]!r} has no result"
    if previous not in ("user", "tool"):
        yield "the last message must have the role 'user' or 'tool'"


def _content_faults(message: Form) -> Iterator[str]:
    calls: list[Form] = message.get("tool_calls") or []
    if "tool_calls" in message and message["tool_calls"] == []:
        yield "tool_calls must not be an empty list"
    if calls and message["role"] != "assistant":
        yield "only an assistant can call tools"
    if not calls and _is_empty(message.get("content")):
        yield f"a message of the role {message['role']!r} must not be empty"
    if len({call["id"] for call in calls if call.get("id")}) < len(calls):
        yield "each tool call needs an id of its own"
    for call in calls:
        if not call["function"]["name"]:
            yield f"the tool call {call['id']!r} has no name"
        if not _is_object(call["function"]["arguments"]):
            yield f"the arguments of the tool call {call['id']!r} are not a JSON object"


def _is_empty(content: Any) -> bool:
    if isinstance(content, list):
        parts = cast("list[Form]", content)
        return not parts or any(part["type"] == "text" and _is_empty(part["text"]) for part in parts)
    return not (content or "").strip()


def _is_object(arguments: str) -> bool:
    try:
        return isinstance(json.loads(arguments), dict)
    except ValueError, RecursionError:
        return False


if __name__ == "__main__":
    main()
