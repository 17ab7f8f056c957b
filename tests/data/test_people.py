"""How a table identifies people: ids with separators, a column without a name, and tables without ids."""

import pytest

from agentbus.data import Sum, Terms, ask
from agentbus.data._csv_file import CsvFormat
from agentbus.data._private_table import read_list, read_table
from agentbus.errors import ConfigurationError
from agentbus.tables import BadInput

from .owners import EXACT, asker, owner, terms

AGE = {"age": {"from": 0, "to": 100}}
WITHOUT_IDS = {"person": None, "row_is_person": True}


def read(folder, text, **changes):
    (folder / "t.csv").write_text(text)
    return read_table(folder / "t.csv", terms(columns=AGE, **changes))


@pytest.mark.parametrize(
    ("decimal", "other", "people"),
    [
        (",", "1.000", 2),
        (".", "1,000", 2),
        (".", "1.000", 1),
        (",", "1,000", 1),
        (",", "1.0", 1),
        ("", "1.0000", 1),
    ],
)
def test_id_with_zeros_is_another_person_if_it_can_be_a_thousand(tmp_path, decimal, other, people):
    summary = read(tmp_path, f"id;age\n1;30\n{other};40\n", decimal=decimal, rows_per_person=2).summary
    assert summary.people == people
    assert not summary.warnings


@pytest.mark.parametrize(
    ("decimal", "first", "other", "cause"),
    [("", "1", "1.000", "Add decimal"), ("", "1", "1,000", "Add decimal"), (",", "1000", "1.000", "lines 2 and 3")],
)
def test_ids_that_may_be_one_number_are_refused(tmp_path, decimal, first, other, cause):
    with pytest.raises(BadInput, match=cause):
        read(tmp_path, f"id;age\n{first};30\n{other};40\n", decimal=decimal)


@pytest.mark.parametrize(
    "text",
    [",age\n0,30\n1,40\n", '"","age"\n"0",30\n"1",40\n', 'Ward 3, May\n"";"age"\r\n"0";30\r\n"1";40\r\n'],
    ids=["pandas", "write.csv", "write.csv2 below a title"],
)
def test_error_explains_how_to_name_a_first_column_without_a_name(tmp_path, text):
    with pytest.raises(BadInput, match=r'first column has no name.*person = "1".*row_is_person'):
        read(tmp_path, text)
    for remedy in ({"person": "1"}, WITHOUT_IDS):
        table = read(tmp_path, text, **remedy)
        assert (table.summary.people, table.cells, table.summary.warnings) == (2, {"age": [30, 40]}, [])


def test_other_columns_without_a_name_get_their_own_remedy(tmp_path):
    with pytest.raises(BadInput, match="give it a heading"):
        read(tmp_path, ",age,1\n7,30,0\n")
    with pytest.raises(BadInput, match=r"write\.table"):
        read(tmp_path, '"id","age"\n"1",7,30\n')
    with pytest.raises(BadInput, match="column 1 '7' is also in line 2"):
        read(tmp_path, ",age\n7,30\n7,40\n", person="1")
    with pytest.raises(BadInput, match="--column 1"):
        read_list(tmp_path / "t.csv", "id", CsvFormat())
    assert read_list(tmp_path / "t.csv", "1", CsvFormat())[0] == ["7", "7"]


def test_heading_that_hides_the_position_of_an_unnamed_column_is_refused(tmp_path):
    with pytest.raises(BadInput, match="not the first column"):
        read(tmp_path, ",age,0,1\n0,3,7,8\n0,4,7,9\n", person="1")


def test_table_with_one_column_may_have_decimal_commas(tmp_path):
    assert read(tmp_path, "age\n30,0\n41\n", decimal=",", **WITHOUT_IDS).cells == {"age": [30, 41]}


async def test_table_without_ids_counts_equal_rows_as_different_people(tmp_path):
    async with owner(tmp_path, table="age\n30\n30\n", columns=AGE, **WITHOUT_IDS), asker(tmp_path) as node:
        assert (await ask(node, Sum("age"), epsilon=EXACT, to="north")).value == 60


def test_table_without_ids_is_checked_for_headers_and_totals(tmp_path):
    with pytest.raises(BadInput, match="line 3: the header is repeated"):
        read(tmp_path, "town,age\nUlm,30\ntown,age\n", **WITHOUT_IDS)
    with pytest.raises(BadInput, match="the last row looks like a summary"):
        read(tmp_path, "town,age\nUlm,30\nTotal,30\n", **WITHOUT_IDS)
    assert read(tmp_path, "health,age\naverage,30\ngood,30\naverage,30\n", **WITHOUT_IDS).summary.people == 3
    (warning,) = read(tmp_path, "town,age\n-,-\nUlm,30\n", **WITHOUT_IDS).summary.warnings
    assert "Check line 2" in warning


@pytest.mark.parametrize(
    ("settings", "cause"),
    [
        ("", "'person' is missing.*row_is_person"),
        ('person = ""', 'person = "1"'),
        ('row_is_person = "no"', "true or false"),
        ('row_is_person = true\nperson = "id"', "both"),
        ("row_is_person = true\nrows_per_person = 2", "contradicts"),
        ("row_is_person = true", "set `header`"),
    ],
)
def test_terms_identify_people_in_exactly_one_way(tmp_path, settings, cause):
    (tmp_path / "t.toml").write_text(f"epsilon = 1\n{settings}\n[columns]\n")
    with pytest.raises(ConfigurationError, match=cause):
        Terms.load(tmp_path / "t.toml")
