"""Tools are the functions that a language model may call.

* `tool` marks a method of an agent. The agent's own models and the models of other agents can call it.
* `find` and `wanted` search for the tools of other agents.
* `toolbox` builds the tools of one turn from functions, methods and the results of `wanted`.
"""

from ._decorator import tool
from ._function_tool import Tool, as_tool
from ._remote_tools import find, wanted
from ._toolbox import Toolbox, toolbox

__all__ = ["Tool", "Toolbox", "as_tool", "find", "tool", "toolbox", "wanted"]
