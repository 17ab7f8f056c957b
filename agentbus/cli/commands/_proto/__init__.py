"""Compile .proto files to Python, or write those of declared messages and of running agents.

With a folder, it compiles the .proto files there to Python and type stubs. Folders of packages get an __init__.py where
they have none. Nothing is written unless all of it compiles and can run on the protobuf that is installed. This wants a
protoc: pip install 'agentbus-network[proto]' brings one. With --export or --from, it writes .proto files, which clients
in other languages need.
"""

from __future__ import annotations

import asyncio
from argparse import ArgumentParser, Namespace
from pathlib import Path

from agentbus.observability._terminal import listed_name

from ..._common_options import add_link
from ..._error_output import UsageError
from ..._output import line, record
from ..._types._protoc import compile_python
from ..._types._type_descriptions import files_of_agent
from ._export import exported, write_protos


def configure(parser: ArgumentParser) -> None:
    """The command's words."""
    parser.usage = (
        "agentbus proto [OPTIONS] DIR\n       agentbus proto [OPTIONS] --export MODULE\n"
        "       agentbus proto [OPTIONS] --from AGENT"
    )
    parser.add_argument("folder", metavar="DIR", nargs="?", type=Path, help="where your .proto packages begin")
    parser.add_argument("--export", metavar="MODULE", help="write the messages that a Python module declares")
    parser.add_argument("--from", metavar="AGENT", dest="agent", help="write the messages of a running agent")
    parser.add_argument("--out", metavar="DIR", type=Path, default=Path(), help="where to write (default: here)")
    add_link(parser)


def execute(arguments: Namespace) -> int:
    """Compiles or writes; lists the files written."""

    wanted = [one for one in (arguments.folder, arguments.export, arguments.agent) if one is not None]
    if len(wanted) != 1:
        raise UsageError("say one of DIR, --export MODULE and --from AGENT")
    if arguments.folder is not None:
        written = [str(arguments.out / path) for path in compile_python(arguments.folder, arguments.out)]
    else:
        written = [str(path) for path in _written(arguments)]
    if arguments.json:
        record({"written": written})
    else:
        for path in written:
            line(listed_name(path))
    return 0


def _written(arguments: Namespace) -> list[Path]:

    if arguments.export is not None:
        files, comments = exported(arguments.export)
        return write_protos(files, arguments.out, comments)

    files = asyncio.run(files_of_agent(arguments.url, arguments.realm, arguments.identity, arguments.agent))
    return write_protos(files, arguments.out)
