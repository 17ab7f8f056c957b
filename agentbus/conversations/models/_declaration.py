"""`Model`, as agents declare it, and the open models of a node."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import replace
from math import isfinite
from pathlib import Path
from typing import Any, cast

from ..._validation import shown
from ...errors import AnswerBroken, ConfigurationError, DefinitionError, ModelUnavailable
from ...limits import Bucket, Rate
from .._chat_values import DEFAULTS, Heard, Offer, Options, Progress, Said
from ._function_model import Calling, Function, check, name_of
from ._openai_client import TIMEOUT_S, OpenAIModel, check_url
from ._recording import Answering, Recorder
from ._replay import Replay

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
    """A language model, declared in an agent's class: ``model = Model("gpt-x")``. Nothing is opened here. Each node has
    one `OpenModel` for each declaration, with connections and a rate of its own.

    Args:
        name_or_function: the model's name on its server; or a function that answers: ``async def scripted(messages,
            tools)`` yields texts and tool calls (`agentbus.conversations.models._function_model`).
        url: of any OpenAI-compatible server; by default ``OPENAI_BASE_URL``, or else OpenAI's.
        key: by default ``OPENAI_API_KEY``. Both variables are read when the model is first asked.
        longest: tokens of the longest answer; by default the server's own limit.
        rate: how many requests to send; others wait for their turn. By default as many as there are.
        record: a file to which each question and answer is added. Delete it to begin anew.
        replay: a recorded file to answer from, without a server or a key.
        settings: more fields of each request, such as ``{"temperature": 0}``. They are sent as they are.
        timeout_s: the longest wait for the next chunk of an answer. The default is 600 for a server, and no limit for
            a function.
        context: the tokens that the model takes, question and answer together. By default the size is learned from
            the server's first overflow error.
        client: an ``AsyncOpenAI`` or ``AsyncAzureOpenAI`` client to use instead of `url` and `key`. You close it.

    Raises:
        DefinitionError, ConfigurationError: an argument can't work.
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
    ) -> None:
        self.function: Function | None = None
        if callable(name_or_function):
            check(name_or_function)
            self.function = name_or_function
            self.name = name_of(name_or_function)
        elif isinstance(name_or_function, str):  # pyright: ignore[reportUnnecessaryIsInstance]
            self.name = name_or_function
        else:
            raise DefinitionError(f"Model({shown(name_or_function)}): give the model's name, or a function")
        if rate is not None and not isinstance(rate, Rate):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise DefinitionError(f"Model: rate={shown(rate)}: write rate=Rate(per_s=2.0), from agentbus.limits")
        if record and replay:
            raise DefinitionError("Model records or replays: leave out record= or replay=")
        if client is not None:
            check_client(client, alone=not (url or key or self.function))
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
        """The model, ready to answer. Raises `ConfigurationError`: no server is set, or a file can't be used."""
        return OpenModel(self)


class OpenModel:
    """A `Provider` that answers as its declaration says. Close it."""

    def __init__(self, model: Model) -> None:
        self._server: OpenAIModel | None = None
        answering: Answering
        if model.replay:
            answering = Replay("" if model.function else model.name, model.replay).chat
        elif model.function:
            answering = Calling(model.function).chat
        else:
            self._server = OpenAIModel(model.name, model.url, model.key, model.longest, model.client)
            answering = self._server.chat
        if model.record:
            key = self._server.key if self._server else ""
            answering = Recorder(answering, model.name, model.record, key).chat
        self._answering = answering
        self._settings = model.settings
        self._timeout_s = model.timeout_s
        self._bucket = Bucket(model.rate, asyncio.get_running_loop().time()) if model.rate else None
        self._turn = asyncio.Lock()

    async def chat(
        self, said: Sequence[Said], offers: Sequence[Offer], longest: int = 0, options: Options = DEFAULTS
    ) -> AsyncGenerator[Heard, None]:
        """The answer, piece by piece: texts, tool calls, and the usage, if it is known. A reader that stops before the
        end closes the generator, by `contextlib.aclosing`.

        Args:
            said: what was said so far, the oldest first.
            offers: the tools that the model may call.
            longest: tokens of the answer, where that is less than the model's own limit. Functions and recordings have
                none.
            options: of this request. Its settings override the model's, and the shorter timeout counts.

        Raises:
            ModelFailed: there is no whole answer; the type says why.
            Exception: of the function that is the model.
        """
        if self._bucket is not None:
            await self._wait(self._bucket)
        await self.prepare()  # which does not count against the timeout
        characters = Characters()
        timeout_s = min(filter(None, (options.timeout_s, self._timeout_s)), default=TIMEOUT_S if self._server else 0.0)
        options = replace(options, settings={**self._settings, **options.settings}, timeout_s=timeout_s)
        async with aclosing(self._answering(said, offers, longest, options)) as pieces:
            begun = False
            while (piece := await _next(pieces, timeout_s, begun=begun)) is not None:
                begun = True
                if isinstance(piece, str):
                    piece = characters.take(piece)
                if piece not in ("", Progress(0)):
                    yield piece
        if rest := characters.end():
            yield rest

    async def prepare(self) -> None:
        """Loads what the first question would have to wait for: that takes seconds."""
        if self._server is not None:
            await self._server.connect()

    async def aclose(self) -> None:
        """Closes all connections."""
        if self._server is not None:
            await self._server.aclose()

    async def _wait(self, bucket: Bucket) -> None:
        now = asyncio.get_running_loop().time
        async with self._turn:  # in the order in which they came
            while not bucket.take(1, now()):  # noqa: ASYNC110 - time has no event
                await asyncio.sleep(bucket.retry_s())


async def _next(pieces: AsyncGenerator[Heard, None], timeout_s: float, *, begun: bool) -> Heard | None:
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
    """The models of one node, each opened when it is first asked for: ``bus.shared(OpenModels).of(model)``."""

    def __init__(self, _bus: object = None) -> None:
        self._open: dict[Model, OpenModel] = {}
        self._closed = False

    def of(self, model: Model) -> OpenModel:
        """The node's own. Raises `ConfigurationError` as `Model.open` does."""
        if self._closed:
            raise ConfigurationError(f"{model} is closed: its node has stopped")
        if model not in self._open:
            self._open[model] = model.open()
        return self._open[model]

    async def aclose(self) -> None:
        """Closes them. To be awaited when the node stops."""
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
    """The argument `name`. Raises `DefinitionError` unless it is a number of tokens."""
    if isinstance(tokens, bool) or not isinstance(tokens, int) or not least <= tokens <= MOST_TOKENS:
        raise DefinitionError(f"Model: {name}={shown(tokens)}: write a number of tokens")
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
        raise DefinitionError(f"Model: timeout_s={shown(timeout_s)}: write a number of seconds above 0")
    return float(timeout_s)


def check_client(client: object, *, alone: bool) -> None:
    """Raises `DefinitionError` unless it is an asynchronous client of OpenAI, and nothing else names a server."""
    if not any(kind.__name__ == "AsyncOpenAI" for kind in type(client).__mro__):
        raise DefinitionError(
            f"Model: client= is a {type(client).__name__}. Pass an AsyncOpenAI or an AsyncAzureOpenAI client"
        )
    if not alone:
        raise DefinitionError("Model: client= has its own URL and key. Give a model's name, without url= and key=")


class Characters:
    """Joins the halves of characters beyond U+FFFF that come in two pieces."""

    def __init__(self) -> None:
        self._half = ""

    def take(self, text: str) -> str:
        """The text with the half that came before it, and without one at its end. A half alone becomes ``\\ufffd``."""
        text, self._half = self._half + text, ""
        if text and "\ud800" <= text[-1] <= "\udbff":
            text, self._half = text[:-1], text[-1]
        return text if text.isascii() else text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")

    def end(self) -> str:
        """What is left at the end of the answer."""
        return "\ufffd" if self._half else ""
