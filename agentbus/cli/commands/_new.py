"""Create a starter project with an agent, its tests and a README."""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from pathlib import Path

from agentbus._support._file_operations import WINDOWS
from agentbus._text._terminal_escaping import shell_word

from .. import _output as output
from .._error_output import UsageError

PROJECT = Path(__file__).parents[1] / "project"
FILES = ("agent.py", "test_agent.py", "README.md")


def configure(parser: ArgumentParser) -> None:
    parser.add_argument(
        "folder", type=Path, metavar="FOLDER", help="the folder for the project; it must be new or empty"
    )


def execute(arguments: Namespace) -> int:

    folder: Path = arguments.folder
    try:
        folder.mkdir(parents=True, exist_ok=True)
        if any(folder.iterdir()):
            raise UsageError(f"{folder} is not empty: name a new folder")
        for name in FILES:
            (folder / name).write_bytes((PROJECT / name).read_bytes())
    except FileExistsError:
        raise UsageError(f"{folder} is a file: name a new folder") from None
    except (OSError, ValueError) as error:
        raise UsageError(f"can't write {folder}: {error}") from None
    if arguments.json:
        output.record({"folder": str(folder.absolute()), "files": list(FILES)})
        return 0
    output.line((_NEXT_IN_CMD if WINDOWS else _NEXT).format(folder=shell_word(folder)))
    return 0


_NEXT = """\
cd {folder}
agentbus run agent:Thermostat                                       # runs the agent until Ctrl-C
agentbus call thermostat Reading '{{"room": "hall", "celsius": 18}}'  # from a second shell: asks the agent
python -m pytest                                                    # runs its tests"""
_NEXT_IN_CMD = r"""pushd {folder}
rem Run the agent until Ctrl-C, ask it from a second cmd.exe, and run its tests:
agentbus run agent:Thermostat
agentbus call thermostat Reading "{{\"room\": \"hall\", \"celsius\": 18}}"
python -m pytest"""
