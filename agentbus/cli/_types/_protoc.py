"""Find and run protoc, and check that the generated code works with the installed protobuf."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tempfile
import warnings
from collections.abc import Sequence
from importlib.util import find_spec
from pathlib import Path

from google.protobuf import __version__ as runtime_text
from google.protobuf import runtime_version

from agentbus.errors import AgentNotFound, ConfigurationError

from ._import_conflicts import dotted, files_to_write, is_library_copy
from ._relative_imports import nested_stub, relocatable_module

PROTOC_S = 120.0
"""The time limit for one run of protoc, in seconds."""
_SOURCE_ROOTS = ("src", "lib", "python")
"""The usual names of folders that a project puts on the import path."""
_GENERATED_BY = re.compile(r"^# Protobuf Python Version: (\d+)\.(\d+)\.(\d+)(\S*)", re.MULTILINE)


def find_protoc() -> Sequence[str]:
    """Return the command for protoc. Search next to this Python, then on the path, and then in grpcio-tools.

    Raises:
        AgentNotFound: protoc is not installed.
    """
    beside = shutil.which("protoc", path=str(Path(sys.executable).parent))
    found = beside or shutil.which("protoc")
    if found:
        return [found]
    if find_spec("grpc_tools"):
        return [sys.executable, "-m", "grpc_tools.protoc"]
    raise AgentNotFound('there is no protoc. Install it with pip install "agentbus-network[proto]"')


def proto_files(folder: Path) -> list[str]:
    """Return the relative paths of all .proto files below a folder. Raises `AgentNotFound` if there are none."""
    if not folder.is_dir():
        raise AgentNotFound(f"{str(folder)!r} is not a folder. Give the root folder of your .proto packages")
    files = sorted(path.relative_to(folder).as_posix() for path in folder.rglob("*.proto") if path.is_file())
    if not files:
        raise AgentNotFound(f"no .proto files in {str(folder)!r}")
    return files


def compile_python(folder: Path, out: Path) -> list[Path]:
    """Compile the .proto files in `folder` to Python modules and stubs, and return their paths relative to `out`.

    Nothing is written unless every file compiles and works with the installed protobuf. Package folders get an
    ``__init__.py`` if they lack one, except for installed namespace packages such as ``google``.

    Raises:
        AgentNotFound: protoc or the .proto files are missing.
        ConfigurationError: a file does not compile, the version of protoc does not fit the installed protobuf, or the
            generated code would shadow another module.
    """
    files = proto_files(folder)
    with tempfile.TemporaryDirectory(prefix="agentbus-proto-") as aside:
        _protoc(folder, files, [f"--python_out={aside}", f"--pyi_out={aside}"])
        made = sorted(path.relative_to(aside) for path in Path(aside).rglob("*.py*") if path.is_file())
        for path in made:
            if path.suffix == ".py":
                check_version((Path(aside) / path).read_text("utf-8"), path.as_posix())
        return _install(Path(aside), made, out)


def describe(folder: Path) -> bytes:
    """Return the descriptor set of the .proto files in `folder` and their imports. Raises as `compile_python`."""
    files = proto_files(folder)
    with tempfile.TemporaryDirectory(prefix="agentbus-proto-") as aside:
        target = Path(aside) / "set"
        _protoc(folder, files, ["--include_imports", f"--descriptor_set_out={target}"])
        return target.read_bytes()


def check_version(generated: str, name: str) -> None:
    """Raise `ConfigurationError` if the generated code cannot run on the installed protobuf."""
    found = _GENERATED_BY.search(generated)
    if found is None:
        return  # protoc wrote no version before 5.26, and such code runs on all later versions.
    major, minor, patch = (int(number) for number in found.group(1, 2, 3))
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            runtime_version.ValidateProtobufRuntimeVersion(
                runtime_version.Domain.PUBLIC, major, minor, patch, found[4], name
            )
    except runtime_version.VersionError as error:
        raise ConfigurationError(
            f"this protoc makes code for protobuf {major}.{minor}.{patch}, which the installed {runtime_text} does not "
            f'run: pip install "protobuf=={major}.*,>={major}.{minor}.{patch}", or use another protoc'
        ) from error


def _protoc(folder: Path, files: Sequence[str], options: Sequence[str]) -> None:
    command = [*find_protoc(), f"--proto_path={folder}", *options, *files]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=PROTOC_S, check=False)
    except subprocess.TimeoutExpired:
        raise ConfigurationError(f"protoc did not end within {PROTOC_S:g} s") from None
    except OSError as error:
        raise ConfigurationError(f"{command[0]} can't be run: {error.strerror}") from error
    if done.returncode:
        error_output = "; ".join((done.stderr or done.stdout).strip().splitlines()) or f"exit status {done.returncode}"
        raise ConfigurationError(f"protoc: {error_output}")


def _install(aside: Path, made: Sequence[Path], out: Path) -> list[Path]:
    try:
        written = files_to_write(made, out)
        generated = {dotted(path.with_suffix("")) for path in made if not is_library_copy(path, out)}
        for path in written:
            (out / path).parent.mkdir(parents=True, exist_ok=True)
            if path.name == "__init__.py":
                (out / path).touch()
                continue
            code = (aside / path).read_text("utf-8")
            if path.suffix == ".py":
                code = relocatable_module(code, dotted(path.with_suffix("")), generated)
            elif _is_in_package(out):
                code = nested_stub(code, dotted(path.with_suffix("")), generated)
            (out / path).write_bytes(code.encode())
    except OSError as error:
        raise ConfigurationError(f"can't write to {error.filename or out}: {error.strerror}") from error
    return written


def _is_in_package(out: Path) -> bool:
    """Return whether `out` is in a regular package, or has a path like ``myapp/gen`` that can be imported from here."""
    out = out.resolve()
    if any((folder / "__init__.py").exists() for folder in (out, out.parent)):
        return True
    if out.name in _SOURCE_ROOTS or any(Path(entry).resolve() == out for entry in sys.path):
        return False
    project = Path.cwd().resolve()
    names = out.relative_to(project).parts if out.is_relative_to(project) else ()
    return len(names) > 1 and all(name.isidentifier() for name in names)
