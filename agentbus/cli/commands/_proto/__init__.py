"""Compile .proto files to Python, or export message types as .proto files.

Compiling DIR writes Python modules, type stubs and any missing __init__.py. Nothing is written unless every file
compiles and works with the installed protobuf version. Compiling needs protoc, which comes with pip install
"agentbus-network[proto]".

The command refuses to create a package or a module that would shadow a standard or installed one. An installed
namespace package such as google gets no __init__.py, and installed modules of google and agentbus are not generated.

The command looks for protoc next to the Python interpreter, on the PATH, and in grpcio-tools.
"""

from __future__ import annotations

from argparse import ArgumentParser, Namespace
from pathlib import Path

from agentbus._concurrency._interrupts import run_async
from agentbus._text._terminal_escaping import listed_name

from ..._common_options import add_link
from ..._error_output import UsageError
from ..._output import line, record
from ..._types._protoc import compile_python
from ..._types._remote_type_resolver import files_of_agent
from ._export import exported, write_protos


def configure(parser: ArgumentParser) -> None:
    parser.usage = (
        "agentbus proto [OPTIONS] DIR\n       agentbus proto [OPTIONS] --export MODULE\n"
        "       agentbus proto [OPTIONS] --from AGENT"
    )
    parser.add_argument("folder", metavar="DIR", nargs="?", type=Path, help="the root folder of your .proto packages")
    parser.add_argument("--export", metavar="MODULE", help="export the message types that this Python module declares")
    parser.add_argument("--from", metavar="AGENT", dest="agent", help="export the message types of this running agent")
    parser.add_argument(
        "--out", metavar="DIR", type=Path, default=Path(), help="the folder to write to (default: the current folder)"
    )
    add_link(parser)


def execute(arguments: Namespace) -> int:

    wanted = [one for one in (arguments.folder, arguments.export, arguments.agent) if one is not None]
    if len(wanted) != 1:
        raise UsageError("give exactly one of DIR, --export MODULE and --from AGENT")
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

    files = run_async(files_of_agent(arguments.url, arguments.realm, arguments.identity, arguments.agent))
    return write_protos(files, arguments.out)
