"""Checks that a framework still has what its adapter patches, because the extras accept untested versions.

Without the check, a renamed hook would simply never be called, so that calls would be neither charged nor recorded.
"""

from __future__ import annotations

from inspect import signature
from pkgutil import resolve_name

from ...errors import ConfigurationError

TESTED = {"pydantic-ai": "pydantic-ai-slim==2.85.*", "openai-agents": "openai-agents==0.30.*"}
"""A requirement that is known to work, by extra."""

# The patched, overridden or private attributes of each framework, with the parameters that we refer to by name.
_REQUIRED: dict[str, dict[str, tuple[str, ...]]] = {
    "pydantic-ai": {
        "pydantic_ai:Agent.iter": ("user_prompt", "capabilities"),
        "pydantic_ai.capabilities:AbstractCapability.get_ordering": (),
        "pydantic_ai.capabilities:AbstractCapability.get_wrapper_toolset": (),
        "pydantic_ai.capabilities:AbstractCapability.prepare_model_request": (),
        "pydantic_ai.toolsets:WrapperToolset.call_tool": (),
    },
    "openai-agents": {
        "agents:Handoff._agent_ref": (),
        "agents:OpenAIChatCompletionsModel._fetch_response": (),
        "agents.models.chatcmpl_stream_handler:ChatCmplStreamHandler.handle_stream": ("response", "stream"),
        "agents.run_internal.tool_execution:_invoke_function_tool_with_metadata": (
            "function_tool",
            "context",
            "arguments",
            "on_timed_return",
        ),
        "agents.tool:_FunctionToolInvocationResult": ("is_sdk_generated_error",),
        "agents.tool:_invoke_function_tool_with_metadata": (),
        "agents.tool:maybe_invoke_function_tool_failure_error_function": ("error",),
    },
}


def check_framework(extra: str) -> None:
    """Raise `ConfigurationError` if the installed framework of an extra lacks something that its adapter needs."""
    for path, parameters in _REQUIRED.get(extra, {}).items():
        if not _exists(path, parameters):
            wanted = f"{path}({', '.join(parameters)})" if parameters else path
            raise ConfigurationError(
                f"the installed version of {extra} lacks {wanted.replace(':', '.')}, which agentbus needs. Upgrade "
                f'agentbus, or run: pip install "{TESTED[extra]}"'
            )


def _exists(path: str, parameters: tuple[str, ...]) -> bool:
    try:
        found = resolve_name(path)
    except ImportError, AttributeError:
        return False
    return all(name in signature(found).parameters for name in parameters)
