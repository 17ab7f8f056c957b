"""Types that describe themselves: what an agent answers to `DescribeTypes`, and the files that a set of types needs."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from google.protobuf import descriptor_pool
from google.protobuf.message import Message

from ..wire.v1.types_pb2 import DescribeTypes, TypeDescriptions

if TYPE_CHECKING:
    from google.protobuf.descriptor_pb2 import FileDescriptorProto

__all__ = ["DESCRIBE", "DescribeTypes", "TypeDescriptions", "described", "files_of"]

DESCRIBE: str = DescribeTypes.DESCRIPTOR.full_name


def described(names: Iterable[str], own: Iterable[type[Message]]) -> TypeDescriptions:
    """The descriptions of the types of those names, or else of the `own` types of an agent.

    A type is known when its Python code is imported: this process may send it without hearing or answering it.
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
    """The files that define the types of those descriptors, each behind those that it imports."""
    from google.protobuf.descriptor_pb2 import FileDescriptorProto

    files: dict[str, FileDescriptorProto] = {}

    def add(file: Any) -> None:
        if file.name in files:
            return
        for needed in file.dependencies:
            add(needed)
        files[file.name] = FileDescriptorProto()
        file.CopyToProto(files[file.name])

    for descriptor in descriptors:
        add(descriptor.file)
    return list(files.values())
