"""Messages declared in Python: real protobuf classes whose fields read and set as their annotations say."""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
import textwrap
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import Enum, IntEnum, IntFlag
from typing import Annotated, Any, ClassVar, Dict, List, NewType  # noqa: UP035 - users write them

import pytest
from google.protobuf import json_format, text_format
from google.protobuf.message import Message as ProtobufMessage
from google.protobuf.struct_pb2 import Struct
from google.protobuf.timestamp_pb2 import Timestamp

from agentbus import Message, Time, field
from agentbus.errors import DefinitionError

WHEN = datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)


class Level(IntEnum):
    UNKNOWN = 0
    LOW = 1
    HIGH = 2


class Place(Message, package="weather"):
    name: str
    height: float = 0.0


class Reading(Message, package="weather"):
    """What a sensor has measured."""

    room: str
    celsius: float = 0.0
    count: int = 0
    wet: bool = False
    raw: bytes = b""
    at: Time
    level: Level = Level.UNKNOWN
    levels: list[Level] = field(default_factory=list)
    tags: list[str] = field(default_factory=list)
    by_room: dict[str, float] = field(default_factory=dict)
    places: dict[int, Place] = field(default_factory=dict)
    place: Place | None = None
    note: str | None = None
    worst: Level | None = None
    extra: Struct = field(default_factory=Struct)
    before: list[Reading] = field(default_factory=list)


def full() -> Reading:
    return Reading(
        room="hall",
        celsius=21.5,
        count=-(2**63),
        wet=True,
        raw=b"\x00\xff",
        at=WHEN,
        level=Level.HIGH,
        levels=[Level.LOW, Level.HIGH],
        tags=["a", ""],
        by_room={"hall": 1.5},
        places={-1: Place(name="roof")},
        place=Place(name="cellar"),
        note="",
        worst=Level.UNKNOWN,
        before=[Reading(room="", at=WHEN)],
    )


def test_a_declared_message_is_a_real_protobuf_class():
    assert issubclass(Reading, ProtobufMessage)
    assert Reading.DESCRIPTOR.full_name == "weather.Reading"
    assert Reading.__doc__ == "What a sensor has measured."
    reading = full()
    assert Reading.FromString(reading.SerializeToString()) == reading
    assert json_format.Parse(json_format.MessageToJson(reading), Reading()) == reading
    assert text_format.Parse(text_format.MessageToString(reading), Reading()) == reading
    assert pickle.loads(pickle.dumps(reading)) == reading


def test_fields_read_as_they_are_annotated():
    reading = full()
    assert reading.level is Level.HIGH
    assert reading.levels == [Level.LOW, Level.HIGH]
    assert (reading.note, reading.worst) == ("", Level.UNKNOWN)
    assert reading.at.ToDatetime(UTC) == WHEN
    assert reading.places[-1].name == "roof"
    empty = Reading()
    assert (empty.note, empty.worst, empty.place) == (None, None, None)
    assert (empty.room, empty.level, empty.tags, empty.at) == ("", Level.UNKNOWN, [], Timestamp())


def test_enums_of_one_message_may_share_names_with_each_other_and_with_fields():
    class Mode(IntEnum):
        UNKNOWN = 0
        AUTOMATIC = 1

    class Heater(Message, package="weather"):
        AUTOMATIC: bool = False
        Mode: Mode
        level: Level
        levels: dict[str, Level] = field(default_factory=dict)

    heater = Heater(AUTOMATIC=True, Mode=Mode.AUTOMATIC, level=Level.HIGH, levels={"a": Level.LOW})
    assert (heater.AUTOMATIC, heater.Mode, heater.level) == (True, Mode.AUTOMATIC, Level.HIGH)
    assert json_format.MessageToDict(heater)["Mode"] == "AUTOMATIC"


def test_an_enum_value_of_a_newer_sender_stays_a_number():
    reading = Reading.FromString(Reading(level=7).SerializeToString())  # pyright: ignore
    assert reading.level == 7


def test_all_fields_can_be_set():
    reading = full()
    reading.tags = ["b"]
    reading.by_room = {"roof": 2.0}
    reading.places = {5: Place(name="x")}
    reading.place = Place()
    reading.at = datetime(2027, 1, 1, tzinfo=UTC)
    reading.level = Level.LOW
    reading.before = [*reading.before, Reading(room="second")]
    assert (reading.tags, dict(reading.by_room), reading.places[5].name) == (["b"], {"roof": 2.0}, "x")
    assert reading.HasField("place")
    assert reading.at.ToDatetime(UTC).year == 2027
    assert [one.room for one in reading.before] == ["", "second"]
    reading.place = reading.note = reading.worst = None
    assert not any(reading.HasField(name) for name in ("place", "note", "worst"))


def test_a_needless_dataclass_decorator_changes_nothing():
    @dataclass
    class Decorated(Message, package="weather"):
        room: str
        note: str | None = None

    decorated = Decorated(room="hall", note="x")
    assert decorated == Decorated.FromString(decorated.SerializeToString())
    assert decorated != Decorated(room="roof", note="x")
    assert "hall" in repr(decorated)


RoomName = NewType("RoomName", str)


def test_a_named_or_annotated_type_is_the_type_itself():
    class Named(Message, package="weather"):
        room: RoomName
        others: list[RoomName]
        celsius: Annotated[float, "in the shade"] | None = None

    named = Named(room=RoomName("hall"), others=[RoomName("roof")], celsius=1.5)
    assert (named.room, named.others, named.celsius) == ("hall", ["roof"], 1.5)


def test_a_value_that_does_not_fit_leaves_a_field_as_it_was():
    reading = full()
    with pytest.raises(TypeError):
        reading.tags = [3]  # pyright: ignore
    assert reading.tags == ["a", ""]


def test_only_declared_classes_are_messages():
    assert isinstance(full(), Message)
    assert issubclass(Reading, Message)
    assert not isinstance(Timestamp(), Message)


def test_a_declaration_can_run_again():
    def declare():
        class Again(Message, package="weather"):
            room: str

        return Again

    assert declare() is declare()


def test_the_package_is_the_name_of_the_file():
    class Here(Message):
        room: str

    assert Here.DESCRIPTOR.full_name == "test_message.Here"


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("file", "package"),
    [
        ("climate.py", "climate"),
        ("My-Sensors 2.py", "my_sensors_2"),
        ("3rooms.py", "_3rooms"),
        ("Wärme.py", "w_rme"),
        ("house/__init__.py", "house"),
        ("house/__main__.py", "house"),
    ],
)
def test_the_package_is_the_same_whether_its_file_is_run_or_imported(tmp_path, file, package):
    path = tmp_path / file
    path.parent.mkdir(exist_ok=True)
    path.write_text("from agentbus import Message\nclass A(Message):\n    x: int = 0\nprint(A.DESCRIPTOR.full_name)\n")
    load = (
        "import importlib.util as u; s = u.spec_from_file_location('m', sys.argv[1]); m = u.module_from_spec(s);"
        "sys.modules['m'] = m; s.loader.exec_module(m)"
    )
    for words in ([str(path)], ["-c", f"import sys; {load}", str(path)]):
        said = subprocess.run([sys.executable, *words], capture_output=True, text=True, check=True).stdout
        assert said.strip() == f"{package}.A"


def test_messages_work_on_the_protobuf_that_is_written_in_python():
    program = """
        from agentbus import Message, field
        class Room(Message):
            name: str
        class House(Message):
            rooms: dict[str, Room] = field(default_factory=dict)
        house = House(rooms={"hall": Room(name="x")})
        print(House.FromString(house.SerializeToString()).rooms["hall"].name)
    """
    environment = {**os.environ, "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python"}
    run = [sys.executable, "-c", textwrap.dedent(program)]
    assert subprocess.run(run, capture_output=True, text=True, check=True, env=environment).stdout == "x\n"


@pytest.mark.slow
def test_in_a_notebook_a_cell_runs_again_and_a_changed_one_is_told():
    program = """
        import sys
        from agentbus import Message
        from agentbus.errors import DefinitionError
        cell = "class Reading(Message):\\n    room: str\\n"
        space = vars(sys.modules["__main__"])
        for _ in range(2):
            exec(cell, space)
        print(Reading.DESCRIPTOR.full_name)
        try:
            exec(cell + "    celsius: float = 0.0\\n", space)
        except DefinitionError as error:
            print(error)
    """
    run = [sys.executable, "-c", textwrap.dedent(program)]
    said = subprocess.run(run, capture_output=True, text=True, check=True).stdout.splitlines()
    assert said[0] == "notebook.Reading"
    assert "restart the notebook's kernel" in said[1]


# -- what a message can't be ---------------------------------------------------------------------------------------


class Colour(Enum):
    RED = "red"


class Colours:
    red = 1


class Late(IntEnum):
    FIRST = 1


class Flags(IntFlag):
    NONE = 0


class Large(IntEnum):
    NONE = 0
    LAST = 2**31


def with_field(annotation: Any, default: Any = None, name: str = "x") -> type[Message]:
    body: dict[str, Any] = {"__module__": __name__, "__qualname__": "Wrong", "__annotations__": {name: annotation}}
    if default is not None:
        body[name] = default
    return type(Message)("Wrong", (Message,), body, package="wrong")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("annotation", "told"),
    [
        (datetime, "write `Time`"),
        (dict, "write `dict[str, str]`"),
        (list, "write `list[str]`"),
        (tuple[int, int], "write `list[...]`"),
        (set[str], "write `list[...]`"),
        (Any, "write `Struct`"),
        (complex, "supported types are str, int"),
        (object, "supported types are"),
        (list[list[int]], "lists and maps cannot be nested"),
        (int | str, "Declare two fields"),
        (list[int] | None, "can be empty"),
        (dict[float, int], "of type str, int or bool"),
        (list[int | None], "a list or a map cannot contain None"),
        (List, "write `list[str]`"),  # noqa: UP006
        (Dict, "write `dict[str, str]`"),  # noqa: UP006
        (Colour, "write `class Colour(IntEnum)`"),
        (Flags, "Flags is not an IntEnum. Instead, write `int`"),
        (Large, "Large.LAST needs more than 32 bits. Instead of the enum, write `int`"),
        (Late, "write `UNKNOWN = 0` first"),
        (ClassVar[int], "Define the constant outside the class"),
        ("Unheard", "'Unheard' is not known where the class is declared"),
        (["str"], "a value, not a type"),
        (None, "supported types are"),
        (ProtobufMessage, "supported types are"),
        (Message, "supported types are"),
    ],
)
def test_a_type_that_no_field_has_is_told_with_what_to_write(annotation, told):
    with pytest.raises(DefinitionError, match=r"Wrong\.x: ") as raised:
        with_field(annotation)
    assert told in str(raised.value)


@pytest.mark.parametrize(
    ("annotation", "default"),
    [
        (float, 21.0),
        (str, "hall"),
        (bool, True),
        (Level, Level.HIGH),
        (str | None, "hall"),
        (Place, field(default_factory=lambda: Place(name="roof"))),
    ],
)
def test_a_default_other_than_zero_is_refused(annotation, default):
    with pytest.raises(DefinitionError, match=r"write `x: ... \| None = None`, and choose the value where you read"):
        with_field(annotation, default)


@pytest.mark.parametrize(("annotation", "factory"), [(list[str], "list"), (dict[str, int], "dict")])
@pytest.mark.parametrize("default", [field(default=None), field(default_factory=lambda: ["a"])])
def test_a_list_or_a_map_has_no_default_but_an_empty_one(annotation, factory, default):
    with pytest.raises(DefinitionError, match=rf"write `x: \.\.\. = field\(default_factory={factory}\)`"):
        with_field(annotation, default)


def test_what_else_there_is_in_a_class_is_refused():
    with pytest.raises(DefinitionError, match=r"Wrong.warm: .* Write a function instead: `def warm\(message: Wrong\)`"):

        class Wrong(Message):
            celsius: float

            def warm(self) -> bool:
                return self.celsius > 20

    with pytest.raises(DefinitionError, match=r"Wrong\.room has no type: write `room: str`"):

        class Wrong(Message):
            room = "hall"

    with pytest.raises(DefinitionError, match="declare the class Inner before Wrong"):

        class Wrong(Message):
            class Inner(Message):
                x: int

    with pytest.raises(DefinitionError, match=r"cannot inherit from Colours.* declare the fields of Colours in it"):

        class Wrong(Message, Colours):
            x: int


@pytest.mark.parametrize(
    ("name", "told"), [("Clear", "Rename the field"), ("größe", "ASCII letters"), ("DESCRIPTOR", "Rename the field")]
)
def test_names_that_protobuf_cannot_have_are_refused(name, told):
    with pytest.raises(DefinitionError, match=told):
        with_field(int, name=name)


def test_a_second_declaration_with_other_fields_is_refused():
    with pytest.raises(DefinitionError, match=f"weather.Place is declared with other fields in module '{__name__}'"):

        class Place(Message, package="weather"):
            name: str


def test_a_message_of_a_proto_file_is_not_declared_again():
    with pytest.raises(
        DefinitionError, match=r"is already defined in google/protobuf/timestamp\.proto\. Either import it"
    ):

        class Timestamp(Message, package="google.protobuf"):
            seconds: int


@pytest.mark.parametrize("package", ["a-b", "a..b", ".", "1a", "ä"])
def test_a_package_that_is_none_is_refused(package):
    with pytest.raises(DefinitionError, match="Use letters, digits and _"):

        class Wrong(Message, package=package):
            x: int


@pytest.mark.parametrize("options", [{}, {"package": "weather"}])
def test_inheriting_from_a_declared_message_is_refused(options):
    with pytest.raises(DefinitionError, match=r"class Peak cannot inherit from Place.* declare the fields of Place"):

        class Peak(Place, **options):
            snow: bool


@pytest.mark.parametrize("annotation", ["Later", "list[Later]", list["Later"]])  # noqa: F821
def test_a_forward_reference_is_refused_with_the_right_order(annotation):
    with pytest.raises(DefinitionError, match=r"forward reference\. Declare Later before Wrong"):
        with_field(annotation)
