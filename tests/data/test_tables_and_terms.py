"""An owner's table and terms are read as people save them, or refused with the cause."""

import pytest

from agentbus.data import Terms
from agentbus.data._csv_file import CsvFormat
from agentbus.data._private_table import read_list, read_table
from agentbus.errors import ConfigurationError
from agentbus.tables import BadInput

from .owners import terms

COLUMNS = {"pay": {"from": -(10**7), "to": 10**7, "step": 0.5}, "town": ["Köln", "None"]}
CLEAN = "id,pay,town\n1,1200.5,Köln\n2,-3,None\n3,,\n"
TOML = 'person = "id"\nepsilon = 2.0\n[columns]\nage = { from = 0, to = 100 }\n'


def read(tmp_path, content, **changes):
    (tmp_path / "t.csv").write_bytes(content.encode() if isinstance(content, str) else content)
    return read_table(tmp_path / "t.csv", terms(**{"columns": COLUMNS, "approvers": ["key"], **changes}))


@pytest.mark.parametrize(
    "content",
    [
        CLEAN,
        CLEAN.replace("\n", "\r\n"),
        CLEAN.replace(",", "\t"),
        "\ufeffStaff, 2024\n\nID;PAY;Town;\n1;1.200,50; KÖLN ;\n;;;\n2;\u22123,0;none;\n3;n/a;N/A;\n",
        'id,pay,town\n1,"1,200.5",Ko\u0308ln\n2,-3e0,None\n3,-,\n',
    ],
)
def test_a_saved_table_equals_the_clean_table(tmp_path, content):
    table = read(tmp_path, content)
    assert table.cells == {"pay": [2401, -6, None], "town": [0, 1, None]}
    assert (table.summary.people, table.clean.decode()) == (3, CLEAN)
    assert table.summary.warnings == []


@pytest.mark.parametrize(
    ("cell", "mark", "steps"),
    [
        ("1.500", ".", 3),
        ("1.500", ",", 3000),
        ("1,500", ".", 3000),
        ("0,500", "", 1),
        ("0.2500000000000000000001", "", 1),
        ("1.000.000", "", 2 * 10**6),
    ],
)
def test_a_number_is_read_by_the_terms_alone(tmp_path, cell, mark, steps):
    assert read(tmp_path, f"id;pay;town\n1;{cell};\n", decimal=mark).cells["pay"] == [steps]


@pytest.mark.parametrize(
    ("content", "changes", "cause"),
    [
        ("id;pay;town\n1;2,5;\n2;1,200;\n", {}, "line 3.*may be 1.200 or 1200. Add decimal"),
        ("id;pay;town\n1;2.5;\n2;1.200;\n", {}, "line 3.*Add decimal"),
        ("id;pay;town\n1;2.5;\n", {"decimal": ","}, "not a number with the decimal mark ','"),
        ("id,pay,town\n1,inf,\n", {}, "pay is 'inf', which is not a number"),
        ("id,pay,town\na1,1,\nA 1,2,\n", {}, "line 3: id 'A 1' is also in line 2"),
        ("id,pay,town\n17,1,\n17.0,2,\n", {}, "line 3: id '17.0' is also in line 2"),
        ('id,pay,town\n1,1,"\n2,2,Köln\n3,3,"\n', {"one_row_per_line": False}, "line 2: a quoted cell.*up to line 4"),
        ("id,pay,town\n,1,\n", {}, "id is empty"),
        ("id,pay,town\n1,1,\nTotal,1,\n", {}, "summary"),
        ("id,pay,town\n1,1,\nTotal (n=1):,1,\n", {}, "summary"),
        ("id,pay,town\n1,1,\nGesamt,1,\n", {}, "summary"),
        ("id,pay,town\n1,1,\nid,pay,town\n", {}, "header is repeated"),
        ("id,town\n1,Köln\n", {}, "no column 'pay'"),
        ("id,pay\n1,2.5\n", {"columns": {"pay": {"from": 0, "to": 9}}}, "Name the column's step"),
        (b"PK\x03\x04\x00xl/", {}, "workbook, save it as CSV"),
        (CLEAN.encode() + "4,1,Köln\n".encode("cp1252"), {}, "line 5 is not valid text in utf-8"),
    ],
)
def test_a_bad_table_is_refused_with_its_cause(tmp_path, content, changes, cause):
    with pytest.raises(BadInput, match=cause):
        read(tmp_path, content, **changes)


@pytest.mark.parametrize("encoding", ["utf-16", "cp1252"])
def test_terms_must_be_utf_8(tmp_path, encoding):
    (tmp_path / "terms.toml").write_text(TOML + 'town = ["Köln"]', encoding=encoding)
    with pytest.raises(ConfigurationError, match="Save it as UTF-8"):
        Terms.load(tmp_path / "terms.toml")


def test_a_cell_may_have_several_lines(tmp_path):
    content = 'id,pay,town,note\n1,1,,"one\ntwo, three, four, five\nsix"\n2,2,,\n'
    assert read(tmp_path, content, one_row_per_line=False).cells["pay"] == [2, 4]


def test_the_owner_is_warned_of_cells_that_are_left_out(tmp_path):
    assert read(tmp_path, "id,pay,town\n1,,Bonn\n2,,Köln\n").summary.warnings == [
        "column 'pay' has no values",
        "column 'town' has unknown categories in 1 of its cells",
    ]


def test_a_numbered_category_may_be_saved_with_decimals(tmp_path):
    assert read(tmp_path, "id,ward\n1,2.0\n2,1\n", columns={"ward": [1, 2]}).cells == {"ward": [1, 0]}


@pytest.mark.parametrize(
    ("rows", "cause"), [("1.23457E+15", "line 2.*rounded"), ("17.0\n18.0", "with decimals"), ("17\nTotal", "summary")]
)
def test_a_list_that_a_spreadsheet_has_changed_is_refused(tmp_path, rows, cause):
    (tmp_path / "t.csv").write_text(f"account\n{rows}\n")
    with pytest.raises(BadInput, match=cause):
        read_list(tmp_path / "t.csv", "account", CsvFormat())


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (TOML.replace("2.0", "nan"), "epsilon=nan"),
        (TOML.replace("epsilon = 2.0", ""), "'epsilon' is missing"),
        ('asker = ["a"]\n' + TOML, "did you mean 'askers'"),
        ("askers = []\n" + TOML, "one or more"),
        (TOML + 'askers = ["a"]', r"above the line \[columns\]"),
        (TOML + "edition = 2", r"above the line \[columns\]"),
        (TOML, "name no askers"),
        (TOML.replace("100", "0"), "must be below"),
        (TOML.replace("100", "0.5"), "not multiples of 1"),
        (TOML.replace("100", "1e15"), "larger `step`"),
        (TOML + 'sex = ["f", "F"]', "repeated"),
        (TOML + "ph.ecog = { from = 0, to = 4 }", 'in quotes: "ph.ecog" ='),
        (TOML + 'a.b.c = ["x"]', 'in quotes: "a.b.c" ='),
        (TOML + "header = 2", r"above the line \[columns\]"),
        ('encoding = "base64"\n' + TOML, "encoding='base64' is unknown"),
        ("header = 0\n" + TOML, "counted from 1"),
        ("missing = [true]\n" + TOML, "list of strings"),
        ("rows_per_person = 0\n" + TOML, "from 1 to"),
        ('one_row_per_line = "no"\n' + TOML, "true or false"),
        ("person =", "not valid TOML"),
    ],
)
def test_invalid_terms_are_refused_with_their_cause(tmp_path, text, cause):
    (tmp_path / "terms.toml").write_text(text, encoding="utf-8-sig")
    with pytest.raises(ConfigurationError, match=cause):
        Terms.load(tmp_path / "terms.toml")
