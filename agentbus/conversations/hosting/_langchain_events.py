# pyright: reportPrivateUsage=false, reportUnknownMemberType=false
"""Reports a replayed answer to ``astream_events``, which receives a model's output only through callbacks."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from typing import Any

from langchain_core.callbacks import AsyncCallbackManager
from langchain_core.language_models import BaseChatModel
from langchain_core.messages import AIMessageChunk, BaseMessageChunk, convert_to_messages
from langchain_core.outputs import ChatGenerationChunk, GenerationChunk, LLMResult
from langchain_core.prompt_values import ChatPromptValue, PromptValue, StringPromptValue
from langchain_core.runnables import ensure_config
from langchain_core.tracers.event_stream import _AstreamEventsCallbackHandler


def prompt_value(prompt: Any) -> PromptValue:
    """Convert any input of a language model."""
    if isinstance(prompt, PromptValue):
        return prompt
    if isinstance(prompt, str):
        return StringPromptValue(text=prompt)
    return ChatPromptValue(messages=convert_to_messages(prompt))


async def with_events(parts: Iterable[Any], model: Any, prompt: Any, given: Any) -> AsyncIterator[Any]:
    """Yield the parts of an answer. No other callback is called, because the model does not run."""
    config = ensure_config(given)
    manager = AsyncCallbackManager.configure(
        config.get("callbacks"), None, False, config.get("tags"), model.tags, config.get("metadata"), model.metadata
    )
    # Only its private class distinguishes this handler from those that charge or trace a call.
    manager.set_handlers([each for each in manager.handlers if isinstance(each, _AstreamEventsCallbackHandler)])
    if not manager.handlers:
        for part in parts:
            yield part
        return
    value, run_id, name = prompt_value(prompt), config.get("run_id"), config.get("run_name") or model.get_name()
    if isinstance(model, BaseChatModel):
        (run,) = await manager.on_chat_model_start({}, [value.to_messages()], run_id, name=name)
    else:
        (run,) = await manager.on_llm_start({}, [value.to_string()], run_id, name=name)
    whole: Any = None
    for part in parts:
        chunk = _chunk_of(part)
        whole = chunk if whole is None else whole + chunk
        await run.on_llm_new_token(chunk.text, chunk=chunk)
        yield part
    await run.on_llm_end(LLMResult(generations=[[whole]]))


def _chunk_of(part: Any) -> GenerationChunk | ChatGenerationChunk:
    if isinstance(part, str):
        return GenerationChunk(text=part)
    is_chunk = isinstance(part, BaseMessageChunk)
    return ChatGenerationChunk(message=part if is_chunk else AIMessageChunk(**part.model_dump(exclude={"type"})))
