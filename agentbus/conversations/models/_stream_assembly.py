"""Assembles a streamed answer. Text is passed on at once, and tool calls when they are complete. Pure.

Servers differ in how they number the pieces of calls. A piece belongs to the call of its ``index``, or to the last call
if it has no ``index``. It starts a new call if it has another ``id``, or names a tool although that call is complete.
The ``id`` may arrive with any piece.

An answer is complete only if its finish reason is ``stop``, ``tool_calls``, ``function_call``, ``eos``, ``eos_token``,
``end_turn``, ``stop_sequence`` or ``tool_use``, in upper or lower case. Any other reason raises an error.

An answer ends with `AnswerCutOff` when its text, reasoning and tool calls together reach 4 MiB, whatever the session's
limit. It also ends when one chunk of the stream reaches 8 MiB, and that chunk is not charged to any budget.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from secrets import token_hex
from typing import TYPE_CHECKING, Any, cast

from ...errors import AnswerBroken, AnswerCutOff, AnswerFiltered, ModelFailed
from .._chat_types import AnswerPiece, Call, Extra, Usage
from .._surrogates import SurrogateJoiner
from ._openai_chat_format import Form
from ._unknown_response_fields import Fields, collect, prose_bytes

if TYPE_CHECKING:
    from openai.types.chat import ChatCompletionChunk

COMPLETE = frozenset(
    {"stop", "tool_calls", "function_call", "eos", "eos_token", "end_turn", "stop_sequence", "tool_use"}
)
"""The finish reasons of a complete answer."""
CUT_OFF = frozenset({"length", "max_tokens", "model_length", "max_output_tokens"})
FILTERED = frozenset({"content_filter", "safety", "content_filtered", "guardrail_intervened", "refusal"})
ABORTED = frozenset({"abort", "aborted", "error", "cancelled", "insufficient_system_resource"})
MOST_BYTES = 4 << 20
"""Bytes of text, reasoning and tool calls after which any answer is cut off. An empty chunk counts as 16."""

_OF_DELTA = frozenset({"role", "content", "refusal", "tool_calls", "function_call"})
_INPUT_DETAILS = ("prompt_tokens_details", "input_tokens_details", "input_token_details")  # The last is LangChain's.
_OF_CALL = frozenset({"index", "id", "type", "function"})


@dataclass(slots=True)
class _Pieces:
    """A tool call that is not complete yet."""

    number: int
    id: str = ""
    name: str = ""
    arguments: str = ""
    fields: Form = field(default_factory=dict[str, Any])


class AnswerAssembler:
    """Collects the chunks of one answer, and checks that the answer is complete.

    Args:
        identity: Identifies the model in the unknown fields of its answer.
        longest: The token limit that was sent to the server, or 0 for no limit.
        structured: Whether the answer must be JSON, so that the text of a refusal is an error.

    Attributes:
        characters: The characters of text received so far.
        unseen: The bytes of reasoning and tool calls received so far.
        call_deltas: The pieces of tool calls in the last chunk, with the fields that OpenAI would have sent.
    """

    def __init__(self, identity: str = "", longest: int = 0, *, structured: bool = False) -> None:
        self._structured = structured
        self._refusal = ""
        self.characters = 0
        self.unseen = 0
        self.call_deltas: list[Form] = []
        self._identity = identity
        self._length = LengthGuard(longest)
        self._calls: list[_Pieces] = []
        self._at: dict[int | None, _Pieces] = {}
        self._fields: Form = {}
        self._characters = SurrogateJoiner()
        self._finish = ""
        self._begun = False
        self._usage: Usage | None = None

    def take(self, chunk: ChatCompletionChunk | Form) -> str:
        """Add a chunk, and return its text, which is often empty.

        Raises:
            AnswerBroken: The chunk is not in OpenAI's format.
            AnswerCutOff: The answer continues although it is certainly over its limit.
        """
        self.call_deltas = []
        try:
            return self._take(_form(chunk))
        except (AttributeError, TypeError, RecursionError) as error:  # the client checks no types
            raise AnswerBroken(f"the model's server sent an invalid chat completion chunk: {error}") from error

    def end(self) -> Iterator[AnswerPiece]:
        """Yield the usage, the unknown fields and the tool calls after the stream has ended.

        Raises:
            AnswerBroken: The answer is incomplete.
            AnswerCutOff: The model reached its token limit.
            AnswerFiltered: The provider's content filter stopped the answer.
        """
        if self._usage is not None:
            yield self._usage
        if extra := Fields(self._fields, [call.fields for call in self._calls]).encode(self._identity):
            yield Extra(extra)
        self._check_finish()
        if nameless := next((call for call in self._calls if not call.name), None):
            raise AnswerBroken(f"the model called a tool without saying which; arguments: {nameless.arguments[:200]}")
        seen: set[tuple[str, str, str]] = set()
        for number, call in enumerate(self._calls):
            if call.id and (call.id, call.name, call.arguments) in seen:
                continue  # some servers stream one call under two indexes
            seen.add((call.id, call.name, call.arguments))
            yield Call(call.id or f"call_{number}", call.name, call.arguments or "{}")

    def missing_ids(self) -> Iterator[Form]:
        """Give each call without an id a new id, and yield the piece that carries it."""
        for call in self._calls:
            if not call.id:
                call.id = token_hex(5)[:9]  # Mistral requires nine characters.
                yield {"index": call.number, "id": call.id, "function": {"arguments": ""}}

    def _check_finish(self) -> None:
        after, finish = f"after {self.characters} characters", self._finish.lower()
        if not self._begun:
            raise AnswerBroken("the model's answer is empty: it has no `choices`")
        if not finish:
            raise AnswerBroken(f"the model's answer broke off {after}")
        if self._refusal:
            raise AnswerFiltered(f"the model declined to answer: {self._refusal}")
        if finish not in COMPLETE:
            raise ending_error(self._finish, self.characters)

    def _take(self, chunk: Form) -> str:
        choice = _form(chunk["choices"][0]) if isinstance(chunk.get("choices"), list) and chunk["choices"] else {}
        self._begun = self._begun or bool(choice)
        self._usage = usage_of(_form(chunk.get("usage") or choice.get("usage"))) or self._usage
        self._finish = str(choice.get("finish_reason") or self._finish)
        delta = _form(choice.get("delta"))
        if self._structured and isinstance(delta.get("refusal"), str):
            self._refusal = (self._refusal + delta["refusal"])[:2000]
        text, parts = _content(delta.get("content") or delta.get("refusal") or "")
        unknown = {name: value for name, value in delta.items() if name not in _OF_DELTA and value is not None}
        unknown |= {"content": parts} if parts else {}
        unseen = prose_bytes(unknown)
        overhead = len(str(unknown)) if unknown and not unseen else 0
        collect(self._fields, unknown, frozenset())
        legacy = [{"function": delta["function_call"]}] if delta.get("function_call") else []
        unseen += sum(self._add(_form(piece)) for piece in delta.get("tool_calls") or legacy)
        text = self._characters.take(text)
        self._length.add(text, unseen, overhead, finished=bool(self._finish))
        self.characters += len(text)
        self.unseen += unseen
        return text

    def _add(self, piece: Form) -> int:
        """Takes a piece of a tool call, and returns its bytes."""
        function, index = _form(piece.get("function")), piece.get("index")
        call_id, name, given = str(piece.get("id") or ""), str(function.get("name") or ""), function.get("arguments")
        arguments = given if isinstance(given, str) else "" if given is None else json.dumps(given)
        call = self._at.get(index)
        if call is None or _starts_another(call, call_id, name, arguments, indexed=index is not None):
            call = _Pieces(len(self._calls))
            self._calls.append(call)
        self._at[index] = self._at[None] = call
        written = arguments if call.name else name + arguments
        new = {"name": None if call.name else name or None, "arguments": arguments}
        self.call_deltas.append(
            {**piece, "index": call.number, "id": None if call.id else call_id or None, "function": new}
        )
        call.id, call.name = call.id or call_id, call.name or name
        call.arguments += arguments
        collect(call.fields, piece, _OF_CALL)
        return len(written.encode("utf-8", "replace"))


class LengthGuard:
    """Ends an answer whose server ignores the length limit.

    The model's tokenizer is unknown here, and a server may split or join tokens in its chunks. So an answer counts as
    over the limit only by measures that no real tokenizer reaches.
    """

    def __init__(self, longest: int) -> None:
        self._longest = longest
        self._words = self._chunks = self._bytes = self._received = 0
        self._in_word = False

    def add(self, text: str, unseen: int, overhead: int, *, finished: bool) -> None:
        """Counts a chunk. Raises `AnswerCutOff` if the answer continues although it was over a limit before."""
        size, longest = len(text.encode("utf-8", "replace")) + unseen, self._longest
        if self._received > MOST_BYTES:
            raise AnswerCutOff(f"the model's answer did not end within {MOST_BYTES >> 20} MiB, and was cut off")
        per_token = 16 if self._chunks > longest else 128
        if longest and size and not finished and (self._words > 2 * longest or self._bytes > per_token * longest):
            raise AnswerCutOff(f"the server ignored the limit of {longest} tokens, so the answer was cut off")
        self._received += size + overhead or 16
        self._bytes += size
        self._chunks += size > 0
        if text:
            self._words += len(text.split()) - (self._in_word and not text[0].isspace())
            self._in_word = not text[-1].isspace()


def ending_error(finish: str, characters: int) -> ModelFailed:
    """Return the error for an answer whose finish reason shows that it is incomplete."""
    after = f"after {characters} characters"
    if finish.lower() in CUT_OFF:
        return AnswerCutOff(f"the model reached its limit of tokens {after}")
    if finish.lower() in FILTERED:
        return AnswerFiltered(f"the provider's content filter ended the answer {after}")
    return AnswerBroken(f"the model's answer broke off {after}, with the finish reason {finish[:80]!r}")


def _form(value: Any) -> Form:
    """The fields of an object of the client, those that the client does not know included."""
    if value is None or isinstance(value, dict):
        return cast("Form", value or {})
    extra: Mapping[str, Any] = value.model_extra or {}
    return {**vars(value), **extra}


def _content(content: Any) -> tuple[str, list[Form]]:
    """The text of a delta's content, and its typed parts that are not text."""
    if isinstance(content, str):
        return content, []
    given: list[Any] = [content] if isinstance(content, dict) else content
    parts = [_form(part) for part in given]
    text = "".join(part.get("text") or "" for part in parts if part.get("type") == "text")
    return text, [part for part in parts if part.get("type") != "text"]


def _starts_another(call: _Pieces, call_id: str, name: str, arguments: str, *, indexed: bool) -> bool:
    if call_id and call.id and call_id != call.id:
        return True
    if not (name and call.name):
        return False
    if name != call.name:
        return True
    if not call.arguments:  # either a whole call without arguments, or a server that repeats the name in each piece
        return not (indexed or call_id or arguments)
    return arguments.lstrip().startswith("{") and _is_json(call.arguments)


def _is_json(text: str) -> bool:
    try:
        json.loads(text)
    except ValueError, RecursionError:
        return False
    return True


def usage_of(usage: Form) -> Usage | None:
    """The tokens that are billed, or None if the server has counted nothing.

    Servers report reasoning as a part of ``completion_tokens``, or only in ``total_tokens``, or only by itself.
    """
    asked = _count(usage, "prompt_tokens", "input_tokens")
    answered, total = _count(usage, "completion_tokens", "output_tokens"), _count(usage, "total_tokens")
    places = (usage, _form(usage.get("completion_tokens_details")), _form(usage.get("output_tokens_details")))
    reasoning = max(_count(place, "reasoning_tokens", "thinking_tokens", "thoughts_token_count") for place in places)
    answered = max(answered + reasoning if reasoning > answered else answered, total - asked)
    inputs = (usage, *(_form(usage[name]) for name in _INPUT_DETAILS if _has_fields(usage.get(name))))
    cached = max(_count(place, "cached_tokens", "prompt_cache_hit_tokens", "cache_read") for place in inputs)
    written = max(_count(place, "cache_write_tokens", "cache_creation") for place in inputs)
    return Usage(asked, answered, cached, written) if asked or answered else None


def _has_fields(value: object) -> bool:
    return hasattr(value, "model_extra") or isinstance(value, dict)


def _count(fields: Form, *names: str) -> int:
    counts = (fields.get(name) for name in names)
    return next((int(count) for count in counts if isinstance(count, int | float) and 0 < count < 2**40), 0)
