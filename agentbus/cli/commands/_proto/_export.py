"""Write .proto files for the types that a program declares or that an agent describes."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path

from google.protobuf.descriptor_pb2 import FileDescriptorProto

from agentbus.declared._class_parser import FOLDER
from agentbus.declared._message_base_class import declared
from agentbus.declared._type_description_replies import files_of
from agentbus.errors import AgentNotFound, ConfigurationError

from ..._user_module_imports import import_here
from ._proto_text import proto_text

_MADE = "// Written by agentbus proto. Change the messages where they are declared.\n"


def exported(module: str) -> tuple[list[FileDescriptorProto], Mapping[str, str]]:
    """Return the files of the messages that a module declares or imports, and their docstrings by full name.

    Raises:
        AgentNotFound: the module does not exist, or declares no message.
    """
    there = vars(import_here(module)).values()
    kinds = {name: made for name, made in declared().items() if made in there or made.__module__ == module}
    if not kinds:
        declaration = 'class Reading(Message, package="climate"): ...'
        raise AgentNotFound(f"module {module!r} declares no message: write `{declaration}` there")
    return files_of(made.DESCRIPTOR for made in kinds.values()), {
        name: made.__doc__ or "" for name, made in declared().items()
    }


def write_protos(
    files: Iterable[FileDescriptorProto], out: Path, comments: Mapping[str, str] | None = None
) -> list[Path]:
    """Write the .proto files below a folder, and return their paths.

    Declared messages go into one file per package. Files that ship with protobuf are skipped.

    Raises:
        ConfigurationError: a file cannot be written, or would overwrite a file that this command did not write.
    """
    texts = {
        out / file.name: _MADE + proto_text(file, comments)
        for file in _by_package(files)
        if not file.name.startswith("google/protobuf/")
    }
    for path in texts:
        if not path.is_relative_to(out) or ".." in path.relative_to(out).parts or path.anchor != out.anchor:
            raise ConfigurationError(f"the agent names a file outside of --out, {str(path)!r}. Nothing was written.")
        if path.exists() and not path.read_text("utf-8", "replace").startswith(_MADE):
            raise ConfigurationError(
                f"{path} exists and was not written by this command. Choose another folder with --out"
            )
    try:
        for path, text in texts.items():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text, "utf-8")
    except OSError as error:
        raise ConfigurationError(f"can't write to {error.filename or out}: {error.strerror}") from error
    return list(texts)


def _by_package(files: Iterable[FileDescriptorProto]) -> list[FileDescriptorProto]:
    """Merge the declared messages of each package into one file."""
    merged: dict[str, FileDescriptorProto] = {}
    for file in files:
        name = _file_name(file)
        into = merged.setdefault(name, FileDescriptorProto(name=name, package=file.package, syntax=file.syntax))
        if name == file.name:
            into.CopyFrom(file)
            continue
        into.message_type.extend(file.message_type)
    homes = {file.name: _file_name(file) for file in files}
    for file in files:
        into = merged[_file_name(file)]
        needed = {homes.get(name, name) for name in (*into.dependency, *file.dependency)} - {into.name}
        del into.dependency[:]
        into.dependency.extend(sorted(needed))
    return list(merged.values())


def _file_name(file: FileDescriptorProto) -> str:
    if not file.name.startswith(FOLDER):
        return file.name
    return (file.package or "messages").replace(".", "/") + ".proto"
