"""One module or package for each command.

`configure` adds the command's arguments, and `execute` runs it. The module's docstring is the command's help text.
Modules that need an extra are imported only when the command runs, so that ``--help`` works without the extra.
"""

__all__: list[str] = []
