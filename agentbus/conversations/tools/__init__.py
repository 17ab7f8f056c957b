"""Tools are the functions that a language model may call.

* `tool` marks a method of an agent. The agent's own models and the models of other agents can call it.
* `find` and `wanted` search for the tools of other agents.
* `toolbox` builds the tools of one turn from functions, methods and the results of `wanted`.
* `FindTools` (answered by `FoundTools` with `OfferedTool`s) and `CallTool` (answered by a stream of `ToolResult`) are
  the requests behind them. Programs can send them, and `find` finds every agent that answers both.

Which key does a model's tool call get? `_retried_calls` decides, `_earlier_calls` compares the call with a handler's
record, and `_call_attempt` runs it through `_lowlevel/attempts`. `conversations/hosting/_own_tools` does the same for a
framework's tools.
"""

from ._codec import CallTool, FindTools, FoundTools, OfferedTool, ToolResult
from ._decorator import tool
from ._function_tool import Tool, as_tool
from ._remote_tools import find, wanted
from ._toolbox import Toolbox, toolbox

__all__ = [
    "CallTool",
    "FindTools",
    "FoundTools",
    "OfferedTool",
    "Tool",
    "ToolResult",
    "Toolbox",
    "as_tool",
    "find",
    "tool",
    "toolbox",
    "wanted",
]
