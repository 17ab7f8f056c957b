"""Encodes the questions to a shared model and the pieces of its answers. Received messages are not trusted."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import asdict, replace
from typing import Any, cast

from ...errors import SchemaMismatch
from ...wire.v1.conversations_pb2 import AskModel, AskModelOnce, ModelOptions, ModelPiece, TokenUsage
from ...wire.v1.sessions_pb2 import SessionHistory
from ...wire.v1.tools_pb2 import OfferedTool
from .._chat_types import DEFAULTS, AnswerPiece, AnswerProgress, Call, Extra, Options, Said, ToolDefinition, Usage
from .._surrogates import without_surrogates
from ..models._declaration import check_settings
from ..sessions import _codec as histories

__all__ = [
    "AskModel",
    "AskModelOnce",
    "ModelPiece",
    "decode",
    "decode_options",
    "decode_question",
    "encode",
    "encode_question",
]


def encode_question(
    said: Sequence[Said],
    offers: Sequence[ToolDefinition],
    *,
    longest: int,
    session: str,
    turn: str,
    options: Options = DEFAULTS,
    context: int = 0,
) -> AskModel:
    """Encode a question. `context` is the number of tokens for which the history was shortened."""
    valid = [replace(each, text=without_surrogates(each.text)) for each in said]
    tools = [
        OfferedTool(name=offer.name, description=without_surrogates(offer.description), schema=json.dumps(offer.schema))
        for offer in offers
    ]
    history = SessionHistory.FromString(histories.encode(valid, images=True))
    chosen = ModelOptions(
        settings=json.dumps(dict(options.settings)),
        schema="" if options.schema is None else json.dumps(options.schema),
        timeout_s=options.timeout_s,
        context=context,
    )
    return AskModel(history=history, tools=tools, longest=longest, session=session, turn=turn, options=chosen)


def decode_options(asked: AskModel) -> Options:
    """Decode the caller's options. Raises `SchemaMismatch`, also for settings that would defeat budgets."""
    chosen = asked.options
    try:
        settings = check_settings(json.loads(chosen.settings or "{}"))
        schema = dict[str, Any](json.loads(chosen.schema)) if chosen.schema else None
    except (ValueError, TypeError, RecursionError) as error:
        raise SchemaMismatch(f"the options of a question to a model are invalid: {error}") from None
    return Options(settings=settings, schema=schema, timeout_s=chosen.timeout_s if 0 < chosen.timeout_s < 1e9 else 0.0)


def decode_question(asked: AskModel) -> tuple[Sequence[Said], Sequence[ToolDefinition]]:
    """Decode the history and the tools. Raises `SchemaMismatch` if a tool has no valid schema."""
    offers: list[ToolDefinition] = []
    for tool in asked.tools:
        try:
            schema: Any = json.loads(tool.schema)
        except ValueError, RecursionError:
            schema = None
        if not isinstance(schema, dict):
            raise SchemaMismatch(f"tool {tool.name!r}: its schema is not a JSON object")
        offers.append(ToolDefinition(tool.name, tool.description, cast("dict[str, Any]", schema)))
    return histories.decode(asked.history.SerializeToString(), "the question"), offers


def encode(piece: AnswerPiece | None) -> ModelPiece:
    """Encode a piece of an answer. None means that the answer restarts."""
    match piece:
        case None:
            return ModelPiece(again=True)
        case str():
            return ModelPiece(text=piece)
        case Call():
            name, arguments = without_surrogates(piece.name), without_surrogates(piece.arguments)
            return ModelPiece(call=SessionHistory.Call(id=without_surrogates(piece.id), name=name, arguments=arguments))
        case Usage():
            return ModelPiece(usage=TokenUsage(**{name: max(0, tokens) for name, tokens in asdict(piece).items()}))
        case Extra():
            return ModelPiece(extra=piece.fields)
        case AnswerProgress():
            return ModelPiece(progress=piece.size)


def decode(piece: ModelPiece) -> AnswerPiece | None:
    """Decode a piece of an answer. None means that the answer restarts."""
    match piece.WhichOneof("kind"):
        case "call":
            return Call(piece.call.id, piece.call.name, piece.call.arguments)
        case "usage":
            return Usage(piece.usage.asked, piece.usage.answered, piece.usage.cached, piece.usage.cache_written)
        case "extra":
            return Extra(piece.extra)
        case "progress":
            return AnswerProgress(piece.progress)
        case "again":
            return None
        case _:
            return piece.text
