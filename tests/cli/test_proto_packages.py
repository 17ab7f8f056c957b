"""The modules of ``agentbus proto`` work within a package, and with their folder on the import path."""

import subprocess
import sys
from pathlib import Path

import pytest

from agentbus.cli._types._protoc import compile_python

PROTOS = {
    "note.proto": "message Note { string text = 1; }",
    "common/money.proto": 'import public "note.proto"; message Money { int64 cents = 1; }',
    "shop/v1/item.proto": 'import "note.proto"; message Item { Note note = 1; }',
    "shop/v1/order.proto": """
        import "common/money.proto"; import "shop/v1/item.proto"; import "google/protobuf/timestamp.proto";
        message Order { Money price = 1; Item item = 2; Note note = 3; google.protobuf.Timestamp at = 4; }""",
    "google/protobuf/timestamp.proto": "package google.protobuf; message Timestamp { int64 seconds = 1; }",
}
PROGRAM = """
import pickle
from google.protobuf import timestamp_pb2
from {prefix}shop.v1.order_pb2 import Order
from {prefix}common.money_pb2 import Money, Note
print(pickle.loads(pickle.dumps(Order(price=Money(cents=7), note=Note()))).price.cents)
"""


@pytest.mark.parametrize("marker", [None, "myapp/__init__.py", "myapp/gen/__init__.py"])
def test_generated_modules_import_each_other(tmp_path, marker):
    files = {f"protos/{name}": f'syntax = "proto3"; {text}' for name, text in PROTOS.items()}
    for name, text in {**files, **({marker: ""} if marker else {})}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    out = tmp_path / "myapp/gen"
    compile_python(tmp_path / "protos", out)
    roots = {"myapp.gen.": tmp_path} if (out / "__init__.py").exists() else {"myapp.gen.": tmp_path, "": out}
    for prefix, root in roots.items():
        command = [sys.executable, "-c", PROGRAM.format(prefix=prefix)]
        done = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)
        assert done.stdout == "7\n", done.stderr
    stub = (out / "shop/v1/order_pb2.pyi").read_text()
    assert f"from {'...' if marker else ''}common import money_pb2" in stub


@pytest.mark.parametrize(
    ("out", "dots"), [("myapp/gen", ".."), (".", ""), ("src", ""), ("api/src", ""), ("on/path", ""), ("my-app/gen", "")]
)
def test_stubs_have_relative_imports_in_a_namespace_package(tmp_path, monkeypatch, out, dots):
    (tmp_path / "protos/common").mkdir(parents=True)
    for name in ("note.proto", "common/money.proto"):
        (tmp_path / "protos" / name).write_text(f'syntax = "proto3"; {PROTOS[name]}')
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path / "on/path")
    compile_python(Path("protos"), Path(out))
    assert f"from {dots}note_pb2 import Note" in Path(out, "common/money_pb2.pyi").read_text()
