"""Tools: what a language model may call.

* `tool` marks a method of an agent. Its own models call it, and models of other agents on the bus.
* `find` and `wanted` look for the tools of other agents.
* `toolbox` makes the tools of one turn of functions, methods, and what `wanted` says.
"""

from ._decorator import tool
from ._function_tool import Tool, as_tool
from ._remote_tools import find, wanted
from ._toolbox import Toolbox, toolbox

__all__ = ["Tool", "Toolbox", "as_tool", "find", "tool", "toolbox", "wanted"]
