"""The declaration of a model, the validation of its arguments, and the models that a node has opened."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import replace
from math import isfinite
from pathlib import Path
from typing import Any, Literal, cast

from ..._support._validation import shown
from ...errors import AnswerBroken, ConfigurationError, DefinitionError, ModelUnavailable
from ...limits import Bucket, Rate
from .._chat_types import DEFAULTS, AnswerPiece, AnswerProgress, Options, Said, ToolDefinition
from .._surrogates import SurrogateJoiner
from ._answer_recording import Answering, AnswerRecorder
from ._answer_replay import Replay
from ._function_model import Function, FunctionModel, check, name_of
from ._openai_client import APIS, TIMEOUT_S, OpenAIModel, check_url

RESERVED = {
    "model": 'Give the name as the first argument: Model("gpt-x")',
    "messages": "Pass text= and instructions= to talk() or ask(); the session holds the other messages",
    "tools": "Pass tools=[...] to talk() or ask()",
    "stream": "Use talk() for a streamed answer, and ask() for a whole one",
    "n": "Call ask() once for each answer",
    "max_tokens": "Write Model(..., longest=...)",
    "max_completion_tokens": "Write Model(..., longest=...)",
}
"""The fields that would defeat budgets, each with what to write instead."""
MOST_TOKENS = 2**32 - 1


class Model:
    """A language model, declared in an agent class: ``model = Model("gpt-x")``.

    The declaration opens no connection. Each node opens the model separately, with its own connections and rate limit.

    Args:
        name_or_function: The name of the model on its server, or a function such as ``async def scripted(messages,
            tools)`` that yields strings and tool calls.
        url: The URL of an OpenAI-compatible server. The default is ``OPENAI_BASE_URL``, otherwise OpenAI's URL.
        key: The API key. The default is ``OPENAI_API_KEY``. Both variables are read when the model is first called.
        longest: The maximum tokens of an answer. The default is the server's own limit.
        rate: A rate limit for requests. Requests above the limit wait. The default is no limit.
        record: A file to which each question and answer is appended. Delete it to start again.
        replay: A recorded file to answer from, without a server or a key.
        settings: Additional fields of each request, such as ``{"temperature": 0}``. Use the names of chat
            completions, which are translated if the model needs the Responses API.
        timeout_s: The longest wait for the next chunk of an answer. The default is 600 for a server, and no limit for a
            function.
        context: The size of the context window in tokens, for question and answer together. By default the size is
            learned from the server's first overflow error.
        client: An ``AsyncOpenAI`` or ``AsyncAzureOpenAI`` client to use instead of `url` and `key`. You must close it.
        api: ``"chat"`` for chat completions, or ``"responses"`` for the Responses API. By default, a request uses the
            Responses API only if the server refuses chat completions for it.

    Raises:
        DefinitionError, ConfigurationError: An argument is invalid.
    """

    def __init__(
        self,
        name_or_function: str | Function = "",
        *,
        url: str | None = None,
        key: str | None = None,
        longest: int = 0,
        rate: Rate | None = None,
        record: str | Path | None = None,
        replay: str | Path | None = None,
        settings: Mapping[str, Any] | None = None,
        timeout_s: float | None = None,
        context: int | None = None,
        client: Any = None,
        api: Literal["chat", "responses"] | None = None,
    ) -> None:
        self.function: Function | None = None
        if callable(name_or_function):
            check(name_or_function)
            self.function = name_or_function
            self.name = name_of(name_or_function)
        elif isinstance(name_or_function, str):  # pyright: ignore[reportUnnecessaryIsInstance]
            self.name = name_or_function
        else:
            raise DefinitionError(f"Model({shown(name_or_function)}) is invalid. Pass the model's name, or a function")
        if rate is not None and not isinstance(rate, Rate):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise DefinitionError(
                f"Model: rate={shown(rate)} is not a Rate. Write rate=Rate(per_s=2.0), with Rate from agentbus.limits"
            )
        if record and replay:
            raise DefinitionError("Model cannot both record and replay. Remove record= or replay=")
        if client is not None:
            check_client(client, alone=not (url or key or self.function))
        if api not in (None, *APIS):
            raise DefinitionError(f'Model: api={shown(api)} is invalid. Pass "chat" or "responses"')
        self.api = None if api is None else APIS[api]
        self.url = check_url(url) if url else None
        self.longest = check_tokens("longest", longest)
        self.context = 0 if context is None else check_tokens("context", context, least=1)
        self.settings = check_settings(settings)
        self.timeout_s = check_timeout(timeout_s)
        self.client = client
        self.key = key
        self.rate = rate
        self.record = record
        self.replay = replay

    def __repr__(self) -> str:
        return f"Model({self.name!r})"

    def open(self) -> OpenModel:
        """Open the model. Raises `ConfigurationError` if no server is set, or if a file cannot be used."""
        return OpenModel(self)


class OpenModel:
    """A `Provider` that applies the backend, rate limit and timeout of a `Model`. It must be closed."""

    def __init__(self, model: Model) -> None:
        self._server: OpenAIModel | None = None
        answering: Answering
        if model.replay:
            answering = Replay("" if model.function else model.name, model.replay).chat
        elif model.function:
            answering = FunctionModel(model.function).chat
        else:
            self._server = OpenAIModel(model.name, model.url, model.key, model.longest, model.client, model.api)
            answering = self._server.chat
        if model.record:
            key = self._server.key if self._server else ""
            answering = AnswerRecorder(answering, model.name, model.record, key).chat
        self._answering = answering
        self._settings = model.settings
        self._timeout_s = model.timeout_s
        self._bucket = Bucket(model.rate, asyncio.get_running_loop().time()) if model.rate else None
        self._turn = asyncio.Lock()

    async def chat(
        self, messages: Sequence[Said], offers: Sequence[ToolDefinition], longest: int = 0, options: Options = DEFAULTS
    ) -> AsyncGenerator[AnswerPiece]:
        """Stream the answer as strings, tool calls and, if it is known, the usage.

        A reader that stops early must close the generator, for example with `contextlib.aclosing`.

        Args:
            messages: The history, oldest message first.
            offers: The tools that the model may call.
            longest: The maximum tokens of the answer, if this is below the model's own limit. Functions and recordings
                ignore it.
            options: The options of this request. Its settings override the model's, and the shorter timeout applies.

        Raises:
            ModelFailed: There is no complete answer. The subclass gives the reason.
            Exception: Any error that a model function raises.
        """
        if self._bucket is not None:
            await self._wait(self._bucket)
        await self.prepare()  # this does not count against the timeout
        characters = SurrogateJoiner()
        timeout_s = min(filter(None, (options.timeout_s, self._timeout_s)), default=TIMEOUT_S if self._server else 0.0)
        options = replace(options, settings={**self._settings, **options.settings}, timeout_s=timeout_s)
        async with aclosing(self._answering(messages, offers, longest, options)) as pieces:
            begun = False
            while (piece := await _next(pieces, timeout_s, begun=begun)) is not None:
                begun = True
                if isinstance(piece, str):
                    piece = characters.take(piece)
                if piece not in ("", AnswerProgress(0)):
                    yield piece
        if rest := characters.end():
            yield rest

    async def prepare(self) -> None:
        """Load the client, which takes seconds, so that the first question need not wait for it."""
        if self._server is not None:
            await self._server.connect()

    async def aclose(self) -> None:
        """Closes all connections."""
        if self._server is not None:
            await self._server.aclose()

    async def _wait(self, bucket: Bucket) -> None:
        now = asyncio.get_running_loop().time
        async with self._turn:  # first come, first served
            while not bucket.take(1, now()):  # noqa: ASYNC110 - time has no event
                await asyncio.sleep(bucket.retry_s())


async def _next(pieces: AsyncGenerator[AnswerPiece], timeout_s: float, *, begun: bool) -> AnswerPiece | None:
    """The next piece of an answer, or None after the last. A timeout of 0 sets no limit."""
    limit = asyncio.timeout(timeout_s or None)
    try:
        async with limit:
            return await anext(pieces, None)
    except TimeoutError as error:
        if not limit.expired():
            raise
        text = f"the model sent nothing for {timeout_s:g} s. If it needs more time, raise timeout_s in Model(...)"
        raise (AnswerBroken if begun else ModelUnavailable)(text) from error


class OpenModels:
    """Opens each model of a node on first use: ``bus.shared(OpenModels).of(model)``."""

    def __init__(self, _bus: object = None) -> None:
        self._open: dict[Model, OpenModel] = {}
        self._closed = False

    def of(self, model: Model) -> OpenModel:
        """Return this node's instance of the model. Raises `ConfigurationError` as `Model.open` does."""
        if self._closed:
            raise ConfigurationError(f"{model} is closed: its node has stopped")
        if model not in self._open:
            self._open[model] = model.open()
        return self._open[model]

    async def aclose(self) -> None:
        """Close all models. The node calls this when it stops."""
        self._closed = True
        await asyncio.gather(*(model.aclose() for model in self._open.values()))


def check_settings(settings: object) -> dict[str, Any]:
    """A copy of the settings. Raises `DefinitionError` if they are not JSON, or contain a reserved field."""
    if settings is None:
        return {}
    if not isinstance(settings, Mapping):
        raise DefinitionError(f'settings={shown(settings)} is not a dictionary. Write settings={{"temperature": 0}}')
    try:
        copy: dict[str, Any] = json.loads(json.dumps(dict(cast("Mapping[str, Any]", settings)), allow_nan=False))
    except (TypeError, ValueError, RecursionError) as error:
        raise DefinitionError(
            f"settings cannot be sent as JSON: {error}. Use strings, numbers, lists and dictionaries"
        ) from None
    for name, remedy in RESERVED.items():
        if name in copy:
            raise DefinitionError(f"settings cannot contain {name!r}, because budgets depend on it. {remedy}")
    return copy


def check_tokens(name: str, tokens: object, least: int = 0) -> int:
    """Return `tokens`, or raise `DefinitionError` if the argument `name` is not a valid number of tokens."""
    if isinstance(tokens, bool) or not isinstance(tokens, int) or not least <= tokens <= MOST_TOKENS:
        raise DefinitionError(f"Model: {name}={shown(tokens)} is invalid. Pass a number of tokens")
    return tokens


def check_timeout(timeout_s: object) -> float:
    """The timeout, or 0 for None. Raises `DefinitionError` unless it is a positive number."""
    if timeout_s is None:
        return 0.0
    if (
        isinstance(timeout_s, bool)
        or not isinstance(timeout_s, int | float)
        or not isfinite(timeout_s)
        or timeout_s <= 0
    ):
        raise DefinitionError(f"Model: timeout_s={shown(timeout_s)} is invalid. Pass a number of seconds above 0")
    return float(timeout_s)


def check_client(client: object, *, alone: bool) -> None:
    """Raises `DefinitionError` unless it is an asynchronous client of OpenAI, and nothing else names a server."""
    if not any(kind.__name__ == "AsyncOpenAI" for kind in type(client).__mro__):
        raise DefinitionError(
            f"Model: client= is a {type(client).__name__}. Pass an AsyncOpenAI or an AsyncAzureOpenAI client"
        )
    if not alone:
        raise DefinitionError("Model: client= has its own URL and key. Give a model's name, without url= and key=")
