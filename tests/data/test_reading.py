"""The settings for reading a file, and the warnings about everything that is guessed."""

import csv
import io

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from agentbus.data import ListOwner
from agentbus.data._csv_file import CsvFormat
from agentbus.data._private_table import read_list, read_table
from agentbus.tables import BadInput

from .owners import terms

AGE = {"age": {"from": 0, "to": 100}}


def saved(folder, content):
    (folder / "t.csv").write_bytes(content.encode() if isinstance(content, str) else content)
    return folder / "t.csv"


def table(folder, content, columns=AGE, **changes):
    return read_table(saved(folder, content), terms(columns=columns, **changes))


def entries(folder, content, encoding=None, header=None, missing=None, one_row_per_line=True):
    found, summary = read_list(saved(folder, content), "id", CsvFormat.of(encoding, header, missing, one_row_per_line))
    return found, " ".join(summary.warnings)


@pytest.mark.parametrize(
    ("encoding", "name"), [("cp1250", "Młyn Łódź"), ("cp1251", "Москва"), ("shift_jis", "表参道ポート")]
)
def test_another_encoding_is_read_with_the_setting_and_refused_without(tmp_path, encoding, name):
    content = f"nr;id\r\n1;{name}\r\n".encode(encoding)
    assert entries(tmp_path, content, encoding) == ([name], "")
    with pytest.raises(BadInput, match=r"line 2 is not valid text in utf-8.*`encoding`"):
        entries(tmp_path, content)
    assert table(tmp_path, content, {"id": [name]}, person="nr", encoding=encoding).cells == {"id": [0]}
    with pytest.raises(BadInput, match=r"line 1 is not valid text in utf-8.*`encoding`"):
        table(tmp_path, f"id;{name}\n".encode(encoding), {name: ["x"]})


@pytest.mark.parametrize(
    ("content", "encoding", "cause"),
    [
        (b"id\n\xff\n", "utf-8", "line 2 is not valid text in utf-8"),
        ("id\nä\n".encode("utf-8-sig"), "cp1250", "byte order mark"),
        ("id\n".encode("utf-16") + b"a", "utf-16", "not valid text in utf-16"),
        ("id\n".encode("utf-16"), None, "line 1 is not valid text in utf-8"),
        (b"id\n" + b"a\n" * 9000 + b"\xf6\n", None, "line 9002 is not valid text in utf-8"),
    ],
    ids=["utf-8", "mark", "cut off", "utf-16", "late"],
)
def test_a_wrong_encoding_is_refused(tmp_path, content, encoding, cause):
    with pytest.raises(BadInput, match=cause):
        entries(tmp_path, content, encoding)


def test_two_possible_headers_are_refused_without_the_setting(tmp_path):
    content = "Payees;;\nID;77;\n;;\nNumber;Town;ID\n1;Bonn;a\n"
    with pytest.raises(BadInput, match=r"line 2 is read as the header, but line 4 could be the header\. Set [^.]*$"):
        entries(tmp_path, content)
    assert entries(tmp_path, content, header=4) == (["a"], "")
    assert entries(tmp_path, "id,town\na,x\nID,Town\nb,y\n") == (["a", "b"], "")
    assert entries(tmp_path, "note\n" * 70 + "id\na\n", header=71) == (["a"], "")
    for header, cause in [(1, "line 1: no column 'id'"), (9, "no line 9")]:
        with pytest.raises(BadInput, match=cause):
            entries(tmp_path, content, header=header)
    with pytest.raises(BadInput, match=r"3 values.*line 2 could be the header"):
        entries(tmp_path, "ID;77\nNumber;Town;ID\n1;Bonn;a\n")


def test_words_for_missing_values_are_not_entries(tmp_path):
    content = "id\n7\nNULL\nNA\n#N/A\n?\n"
    found, warning = entries(tmp_path, content)
    assert (found, "in 3 of its cells" in warning) == (["7", "?"], True)
    assert entries(tmp_path, content, missing=["?"])[0] == ["7"]
    assert entries(tmp_path, content, missing=["null", "#N/A", "na", "?"]) == (["7"], "")
    assert entries(tmp_path, content, missing=["", "null", "#N/A", "?"]) == (["7", "NA"], "")
    assert entries(tmp_path, "id\n7\n\\N\n<NA>\n(null)\n")[0] == ["7"]
    with pytest.raises(BadInput, match="with decimals"):
        entries(tmp_path, "id\n4711.0\nNA\n")


@pytest.mark.parametrize(
    ("entry", "cause"),
    [
        ("7.0", "decimals"),
        ("4.711", "thousands"),
        ("#DIV/0!", "spreadsheet"),
        ("a\0", "control"),
        ("'0471", "mark text"),
        ('="0471"', "mark text"),
    ],
)
def test_an_entry_that_an_export_has_changed_causes_a_warning(tmp_path, entry, cause):
    found, warning = entries(tmp_path, f"id\n1\n{entry}\n")
    assert (found, cause in warning) == (["1", entry], True)


def test_missing_values_of_a_table(tmp_path):
    found = table(tmp_path, "id,age\n1,-99\n2,-99.0\n3,Unknown\n4,NA\n5,7\n", missing=[-99, "unknown"])
    assert (found.cells["age"], found.summary.columns["age"].missing) == ([None] * 4 + [7], 4)
    assert "line 2" in table(tmp_path, "id,age\nNA,1\n").summary.warnings[0]
    assert table(tmp_path, "id,age\nNA,1\n", missing=[]).summary.warnings == []
    for missing in (None, ["-99"]):
        with pytest.raises(BadInput, match="'NULL', which stands for a missing value"):
            table(tmp_path, "id,age\nNULL,1\n", rows_per_person=2, missing=missing)
    with pytest.raises(BadInput, match=r"no column 'missing'.*above the line \[columns\]"):
        table(tmp_path, "id,age\n1,1\n", {**AGE, "missing": ["-99"]})


def test_a_missing_number_applies_in_any_spelling_but_not_to_people(tmp_path):
    columns = {"x": {"from": -100, "to": 100, "step": 0.1}}
    for missing in (["99", "-99,9"], [99, -99.9]):
        found = table(tmp_path, "id;x\n99;1\n2;99,0\n3;-99,90\n", columns, decimal=",", missing=missing)
        assert (found.cells["x"], found.summary.warnings) == ([10, None, None], [])


@pytest.mark.parametrize(("first", "last"), [("001", "1"), ("1.001", "1001"), ("'01", "01")])
def test_two_spellings_of_one_id_are_refused(tmp_path, first, last):
    with pytest.raises(BadInput, match="the lines 2 and 5"):
        table(tmp_path, f"id,age\n{first},1\n2,2\n3,3\n{last},4\n")


@pytest.mark.parametrize(("first", "last"), [("1.1", "11"), ("1", "Summers"), ("p001", "p1")])
def test_different_ids_are_accepted_and_the_last_row_is_shown(tmp_path, first, last):
    summary = table(tmp_path, f"id,age\n{first},1\n2,2\n3,3\n{last},4\n").summary
    assert not summary.warnings
    assert (summary.people, [example[-1] for example in summary.examples]) == (4, ["1", "2", "4"])


@pytest.mark.parametrize("encoding", [None, "utf-8", "UTF8", "utf-8-sig"])
def test_a_byte_order_mark_is_no_part_of_the_header(tmp_path, encoding):
    assert entries(tmp_path, "\ufeffid\nMüller\n", encoding) == (["Müller"], "")


def test_headings_that_differ_only_in_letter_case_cause_a_warning(tmp_path):
    found = table(tmp_path, "id,Age,age\n1,2,3\n")
    assert (found.cells["age"], "column 3 is read" in found.summary.warnings[0]) == ([3], True)


@pytest.mark.parametrize(
    "content",
    ["id,age,,\n1,7\n", "id,age\n1,7\n\x1a", "id,age\n1,7\n\0\0\0", f"id,age,note\n1,7,{'x' * 200_000}\n"],
    ids=["separators", "ctrl-z", "nul", "long cell"],
)
def test_padding_and_long_cells_are_read(tmp_path, content):
    limit = csv.field_size_limit()
    assert table(tmp_path, content, one_row_per_line=True).cells == {"age": [7]}
    assert csv.field_size_limit() == limit


@pytest.mark.parametrize("rows", [1, 5])
def test_people_whose_numbers_a_spreadsheet_has_rounded_are_not_merged(tmp_path, rows):
    with pytest.raises(BadInput, match=r"line 3: .*has rounded"):
        table(tmp_path, "id,age\n1.23457E+15,1\n1.23457E+15,2\n", rows_per_person=rows)


def test_a_stray_quote_is_refused_unless_cells_may_have_line_breaks(tmp_path):
    content = 'id,note,age\n1,"dizzy,40\n2,seen,41\n\n3,scar of 2",50\n4,seen,60\n'
    assert "join the lines 2 to 5" in table(tmp_path, content, one_row_per_line=False).summary.warnings[0]
    with pytest.raises(BadInput, match=r"line 2: .*stray quotation mark"):
        table(tmp_path, content)
    with pytest.raises(BadInput, match="stray quotation mark"):
        ListOwner(saved(tmp_path, content), column="id", askers=["a"], most=1, folder=tmp_path / "list", new=True)


@pytest.mark.parametrize("strict", [False, True])
@pytest.mark.parametrize("header", ['id,"Date of\nadmission",age', '"id","a\r\nb\nc","age"', 'id,size 2",age'])
def test_a_heading_may_have_a_line_break(tmp_path, header, strict):
    found = table(tmp_path, f'Ward 3\n{header}\n1,2",30\n2,y,40\n', one_row_per_line=strict)
    assert (found.cells["age"], found.summary.header, found.summary.warnings) == ([30, 40], 2, [])
    wrapped = table(tmp_path, '"Age in\nyears",id\n30,1\n', {"age in years": AGE["age"]}, one_row_per_line=strict)
    assert wrapped.cells == {"age in years": [30]}


def test_a_numbered_category_may_have_thousands_separators(tmp_path):
    columns, content = {"n": [1, 1000, 10000]}, "id;n\n1;1\n2;1.000\n3;10.000\n4;1,0\n"
    assert table(tmp_path, content, columns, decimal=",").cells["n"] == [0, 1, 2, 0]
    with pytest.raises(BadInput, match=r"may be 1 or 1000\. Add decimal"):
        table(tmp_path, content, columns)


def test_halves_are_rounded_upwards_and_cells_out_of_bounds_are_counted(tmp_path):
    rows = "".join(f"{n},{value}\n" for n, value in enumerate([-1.5, -0.5, 0.5, 1.5, 2.5, 2800]))
    found = table(tmp_path, f"id,x\n{rows}", {"x": {"from": -3, "to": 3, "step": 1}})
    assert found.cells["x"] == [-1, 0, 1, 2, 3, 3]
    assert "'x' is out of bounds in 1 of its 6 cells" in found.summary.warnings[0]


def test_a_person_above_the_bound_is_refused(tmp_path):
    content = "id,age\n1,1\n2,1\n1,1\n1,1\n"
    summary = table(tmp_path, content, rows_per_person=3).summary
    assert (summary.people, summary.rows) == (2, 4)
    with pytest.raises(BadInput, match=r"line 5: id '1'.*`rows_per_person`"):
        table(tmp_path, content, rows_per_person=2)


TOWNS = ["Köln", 'a "b"', "c, d; e"]
PIECES = ['"', '""', ",", ";", "\t", "|", " ", "id", "age", "town", "note", "7", "1.500", "ö", "```", "\0", "\x85"]
NOTES = st.lists(st.sampled_from(PIECES)).map("".join)
PEOPLE = st.lists(st.tuples(st.integers(0, 100), NOTES, st.sampled_from(TOWNS)), min_size=2, max_size=5)
BYTES = st.sampled_from([*(each.encode() for each in (*PIECES, "\n", "\r", "\ufeff")), b"\xf6", b"\x81", b"\xff\xfe"])
CELL = st.lists(BYTES, max_size=4).map(b"".join)


@settings(max_examples=300, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(PEOPLE, st.sampled_from(",;\t|"), st.data())
def test_with_one_row_per_line_no_row_changes_the_cells_of_other_people(tmp_path, people, separator, data):
    def read(lines):
        columns = {**AGE, "town": TOWNS}
        found = table(tmp_path, b"".join(lines), columns, approvers=["key"], one_row_per_line=True)
        rows = list(csv.reader(io.StringIO(found.clean.decode(), newline="")))[1:]
        return {row[0]: (row, age, town) for row, age, town in zip(rows, *found.cells.values(), strict=True)}

    text = io.StringIO()
    rows = [[f"p{number}", *person] for number, person in enumerate(people)]
    csv.writer(text, delimiter=separator, lineterminator="\n").writerows([["id", "age", "note", "town"], *rows])
    lines = text.getvalue().encode().splitlines(keepends=True)
    before = read(lines)  # Well-formed rows are never refused.
    assert [age for _, age, _ in before.values()] == [age for age, _, _ in people]

    changed = data.draw(st.integers(0, len(people) - 1))
    cells = [b"q", b"7", b"", b"x"]
    for place in data.draw(st.sets(st.integers(0, 3), min_size=1)):
        cells[place] = data.draw(CELL)
    lines[changed + 1] = data.draw(st.just(separator.encode().join(cells)) | st.binary(max_size=20)) + b"\n"
    del before[f"p{changed}"]
    try:
        after = read(lines)
    except BadInput:
        return
    assert {person: after.get(person) for person in before} == before
