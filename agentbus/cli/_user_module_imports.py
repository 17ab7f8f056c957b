"""Import the modules that the user names on the command line, with helpful errors."""

from __future__ import annotations

import importlib
from contextlib import suppress
from pathlib import Path
from types import ModuleType

from agentbus.errors import AgentBusError, AgentNotFound

from ._common_options import look_here_too


def module_of(name: str) -> str:
    """Convert a file path to a module name. Return any other name unchanged."""
    if name.endswith(".py"):
        with suppress(ValueError):  # The file is outside the working directory.
            name = str(Path(name).absolute().relative_to(Path.cwd()))
        name = name.replace("\\", "/")
    return name.removesuffix(".py").strip("./").replace("/", ".") if name.endswith(".py") or "/" in name else name


def check_here(module: ModuleType) -> None:
    """Raise `AgentNotFound` if another module shadows the file of the same name in the working directory."""
    own, file = Path(*module.__name__.split(".")).with_suffix(".py"), getattr(module, "__file__", None)
    if own.exists() and not (file and own.samefile(file)):
        where = file or "part of Python"
        raise AgentNotFound(
            f"module {module.__name__!r} is {where}, not {own} of this folder: give your file another name"
        )


def import_here(name: str) -> ModuleType:
    """Import a module. The working directory is searched, too.

    Raises:
        AgentNotFound: the module does not exist, or importing it fails. The message gives the reason.
    """
    if name != (dotted := module_of(name)):
        raise AgentNotFound(f"{name!r} is a file: write the module's name, {dotted!r}")
    if not name or not all(part.isidentifier() for part in name.split(".")):
        raise AgentNotFound(f"{name!r} is not a module's name. Write it with dots, as in 'examples.climate'")
    from agentbus.runtime._run_entry_point import run_disabled  # Most commands do not need the runtime.

    look_here_too()
    try:
        with run_disabled():
            return importlib.import_module(name)
    except ModuleNotFoundError as error:
        if isinstance(error, AgentBusError):  # This error already names the missing extra.
            raise
        if error.name and (name == error.name or name.startswith(f"{error.name}.")):
            raise AgentNotFound(
                f"no module {error.name!r}: it is neither installed nor in this folder. Check the name"
            ) from error
        raise AgentNotFound(f"module {name!r} needs a module {error.name!r} that is not installed") from error
    except (Exception, SystemExit) as error:
        raise AgentNotFound(f"module {name!r} does not import: {type(error).__name__}: {error}") from error
