"""The text of a .proto file, made of its descriptor, compiles to an equal descriptor."""

from __future__ import annotations

from pathlib import Path

import pytest
from google.protobuf import descriptor_pool
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet

from agentbus.cli._types._protoc import describe
from agentbus.cli.commands._proto._proto_text import proto_text
from agentbus.errors import ConfigurationError

ROOT = Path(__file__).parents[2]
ALL = """
syntax = "{syntax}";
package all.v1;
import "google/protobuf/timestamp.proto";
option java_package = "org.example \\"all\\"";
option optimize_for = CODE_SIZE;
enum Level {{
  option allow_alias = true; LOW = 0; MIN = 0; HIGH = -1 [deprecated = true]; reserved 5, 7 to 9; reserved "OLD";
}}
message Outer {{
  option deprecated = true;
  message Inner {{ {optional}int32 x = 1; }}
  enum Kind {{ NONE = 0; }}
  {optional}Inner inner = 1;
  repeated string names = 2;
  map<string, Inner> by_name = 3;
  map<int64, Level> levels = 4;
  oneof choice {{ string text = 5; google.protobuf.Timestamp at = 6; }}
  optional double maybe = 7 [json_name = "perhaps", deprecated = true];
  repeated int32 loose = 8 [packed = {packed}];
  optional bytes raw = 9{default};
  reserved 20, 30 to 40, 1000 to max;
  reserved "gone", "lost";
}}
service Office {{ rpc Ask(Outer) returns (stream Outer); }}
"""


def compiled(folder: Path) -> dict[str, FileDescriptorProto]:
    files = {file.name: file for file in FileDescriptorSet.FromString(describe(folder)).file}
    for file in files.values():
        file.ClearField("source_code_info")
    return files


@pytest.mark.parametrize(
    "names",
    [
        {"syntax": "proto3", "optional": "", "packed": "false", "default": ""},
        {"syntax": "proto2", "optional": "optional ", "packed": "true", "default": ' [default = "a\\\\001\\""]'},
    ],
    ids=["proto3", "proto2"],
)
def test_a_file_of_all_there_is(tmp_path, names):
    (tmp_path / "a").mkdir()
    (tmp_path / "b").mkdir()
    (tmp_path / "a" / "all.proto").write_text(ALL.format(**names))
    [before] = [file for name, file in compiled(tmp_path / "a").items() if name == "all.proto"]
    (tmp_path / "b" / "all.proto").write_text(proto_text(before))
    assert compiled(tmp_path / "b")["all.proto"] == before


def test_all_files_of_the_project(tmp_path):
    before = compiled(ROOT / "protos")
    own = {name: file for name, file in before.items() if not name.startswith("google/")}
    for name, file in own.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(proto_text(file))
    after = compiled(tmp_path)
    assert len(own) > 20
    assert {name: after[name] for name in own} == own


def test_comments_stand_before_their_message():
    file = FileDescriptorProto(name="a.proto", package="a", syntax="proto3")
    file.message_type.add(name="B")
    assert "// One.\n// Two.\nmessage B {\n}" in proto_text(file, {"a.B": "One.\n    Two."})


def test_what_it_cannot_write_is_told():
    file = FileDescriptorProto()
    descriptor_pool.Default().FindFileByName("google/protobuf/descriptor.proto").CopyToProto(file)
    with pytest.raises(ConfigurationError, match="has extensions: ask for its"):
        proto_text(file)
