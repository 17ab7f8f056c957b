"""The gateway accepts a body if its published schema does, and then reads it as protobuf does."""

import json
import re

import pytest
from google.protobuf import (
    any_pb2,
    descriptor_pb2,
    descriptor_pool,
    duration_pb2,
    field_mask_pb2,
    json_format,
    message_factory,
    struct_pb2,
    timestamp_pb2,
    wrappers_pb2,
)
from google.protobuf.descriptor_pb2 import FieldDescriptorProto as Field
from jsonschema import Draft202012Validator

from agentbus.errors import SchemaMismatch
from agentbus.gateways._http_messages import _parse
from agentbus.gateways._json_schema import SchemaSet

SCALARS = ["double", "float", "int32", "uint32", "int64", "uint64", "bool", "string", "bytes"]
WELL_KNOWN = ["Any", "Duration", "FieldMask", "ListValue", "Struct", "Timestamp", "Value", "Int32Value", "BoolValue"]
VALUES = [
    *(None, True, 0, 1, -1, 1.0, 1.5, 2**31, 2**63, 2**64, 1e39, 10**400, float("inf")),
    *("", "7", "07", " 7", "-7", "1.5", "1e3", "NaN", "nan", "-Infinity", "true", "RED", "YQ==", "Y Q", "\ud800"),
    *("1.5s", " 1s", "a,b", "a b", "2026-01-31T12:00:00Z", "2026-01-31 12:00Z"),
    *([], [1], {}, {"value": 1}, {"seconds": 1}, {"@type": "a/shapes.Row", "value": 1}),
]


def sample_class():
    """Like the classes of a gateway, this one is not in the default pool."""
    pool, file = descriptor_pool.DescriptorPool(), descriptor_pb2.FileDescriptorProto(name="shapes.proto")
    file.package, file.syntax = "shapes", "proto3"
    for module in any_pb2, duration_pb2, field_mask_pb2, struct_pb2, timestamp_pb2, wrappers_pb2:
        file.dependency.append(pool.AddSerializedFile(module.DESCRIPTOR.serialized_pb).name)
    file.enum_type.add(name="Color", value=[{"name": "NONE", "number": 0}, {"name": "RED", "number": 1}])
    file.message_type.add(name="Row").field.add(name="value", number=1, type=Field.TYPE_INT32)
    sample = file.message_type.add(name="Sample")

    def add(name, **options):
        sample.field.add(name=name, number=len(sample.field) + 1, **options)

    for name, options in TYPES.items():
        add(name, **options)
        add(f"{name}List", label=Field.LABEL_REPEATED, **options)
    for name in "int32", "bool", "string":
        fields = [{"name": "key", "number": 1, **TYPES[name]}, {"name": "value", "number": 2, **TYPES["int32"]}]
        sample.nested_type.add(name=f"{name.title()}MapEntry", field=fields, options={"map_entry": True})
        add(f"{name}Map", label=Field.LABEL_REPEATED, type_name=f".shapes.Sample.{name.title()}MapEntry")
    sample.oneof_decl.add(name="choice")
    add("nothing", type_name=".google.protobuf.NullValue", oneof_index=0)
    add("some_text", oneof_index=0, **TYPES["string"])
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("shapes.Sample"))


TYPES = {
    **{name: {"type": Field.Type.Value(f"TYPE_{name.upper()}")} for name in SCALARS},
    **{name.lower(): {"type_name": f".google.protobuf.{name}"} for name in WELL_KNOWN},
    **{name.lower(): {"type_name": f".shapes.{name}"} for name in ("Color", "Row")},
}
Sample = sample_class()
SCHEMAS = SchemaSet("a", request=True)
VALIDATOR = Draft202012Validator(SCHEMAS.message(Sample.DESCRIPTOR) | {"components": {"schemas": SCHEMAS.components}})


def expected(body):
    if body == {"valueList": None}:  # protobuf's parser fails with an `AttributeError`.
        return Sample()
    try:
        if VALIDATOR.is_valid(body):
            return json_format.ParseDict(body, Sample(), descriptor_pool=Sample.DESCRIPTOR.file.pool)
    except json_format.Error, ValueError, TypeError, OverflowError, SystemError:
        pass
    return None


def assert_agrees(body):
    data, message = json.dumps(body).encode(), expected(body)
    if message is None:
        with pytest.raises(SchemaMismatch, match=rf"\(Sample\.{next(iter(body))}"):
            _parse(Sample, data)
    else:
        assert str(_parse(Sample, data)) == str(message), body


@pytest.mark.parametrize("name", TYPES)
def test_a_value_is_read_as_the_schema_says(name):
    for value in VALUES:
        assert_agrees({name: value})
        assert_agrees({f"{name}List": value})
        assert_agrees({f"{name}List": [value]})


@pytest.mark.parametrize("name", ["int32Map", "boolMap", "stringMap"])
def test_a_map_is_read_as_the_schema_says(name):
    for value in VALUES:
        assert_agrees({name: value})
        assert_agrees({name: {"7": value}})
        if isinstance(value, str):
            assert_agrees({name: {value: 1}})


def test_null_is_a_value_of_its_own_type():
    assert _parse(Sample, b'{"nothing": null, "someText": null}').WhichOneof("choice") == "nothing"


@pytest.mark.parametrize(
    ("body", "problem"),
    [
        (b'{"rowList": [{}, {"value": "x"}]}', "Sample.rowList[1].value: expected an integer, but received 'x' (str))"),
        (b'{"doubleList": [1, true]}', "Sample.doubleList[1]: expected a number"),
        (b'{"double": NaN}', '"NaN"'),
        (b'{"strng": "a"}', "no field 'strng'"),
        (b'{"color": "BLUE"}', "Use one of NONE, RED"),
        (b'{"some_text": "a", "someText": "b"}', "cannot both be set"),
        (b"[]", "Sample: expected an object, but received []"),
        (b"{", "line 1 column 2"),
        (b"\xff", "decode"),
    ],
)
def test_an_error_names_the_place_and_the_cause(body, problem):
    with pytest.raises(SchemaMismatch, match=rf"not a shapes.Sample in JSON \(.*{re.escape(problem)}.*/openapi.json"):
        _parse(Sample, body)
