"""Answers `DescribeTypes` requests with the file descriptors of message types.

A client in another language can send an agent a request of type `agentbus.wire.v1.DescribeTypes` to get the message
types at run time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Any

from google.protobuf import descriptor_pool
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.message import Message

from ..wire.v1.types_pb2 import DescribedAgent, DescribeTypes, TypeDescriptions
from ._descriptor_compatibility import extensions_of

__all__ = ["DESCRIBE", "DescribeTypes", "DescribedAgent", "TypeDescriptions", "described", "files_of"]

DESCRIBE: str = DescribeTypes.DESCRIPTOR.full_name


def described(names: Iterable[str], own: Iterable[type[Message]]) -> TypeDescriptions:
    """Describe the types in `names`, or the agent's `own` types if no names are given.

    Every imported type can be described, because a process may send a type that it does not handle.
    """
    answer = TypeDescriptions()
    found: list[Any] = []
    for name in names:
        try:
            found.append(descriptor_pool.Default().FindMessageTypeByName(name))
        except KeyError:
            answer.unknown.append(name)
    if not found and not answer.unknown:
        found = [kind.DESCRIPTOR for kind in own]
    answer.files.file.extend(files_of(found))
    return answer


def files_of(descriptors: Iterable[Any]) -> list[FileDescriptorProto]:
    """Return the files that define the given types and their extensions, each after the files that it imports."""
    files: dict[str, FileDescriptorProto] = {}
    seen: set[str] = set()
    waiting = deque(descriptors)
    while waiting:
        descriptor = waiting.popleft()
        if descriptor.full_name in seen:
            continue
        seen.add(descriptor.full_name)
        extensions = extensions_of(descriptor).values()
        for each in (descriptor, *extensions):
            _add_file(files, each.file)
        waiting.extend(field.message_type for field in (*descriptor.fields, *extensions) if field.message_type)
    return list(files.values())


def _add_file(files: dict[str, FileDescriptorProto], file: Any) -> None:
    if file.name in files:
        return
    for needed in file.dependencies:
        _add_file(files, needed)
    files[file.name] = FileDescriptorProto()
    file.CopyToProto(files[file.name])
