"""A user's own file: what is read, and what is told when it can't be."""

from __future__ import annotations

import gzip
from pathlib import Path

import pytest

from agentbus.demos.shuttle._dataset_loading import BadData, load


def file(folder: Path, text: str) -> str:
    path = folder / "mine.csv"
    path.write_text(text, encoding="utf-8")
    return str(path)


def test_columns_and_labels(tmp_path: Path) -> None:
    mine = load(file(tmp_path, "a,bad,b\n1,0,2.5\n3,true,-4e1\n5,1.0,6\n"), "bad")
    assert mine.channels == ("a", "b")
    assert mine.records.tolist() == [[1.0, 2.5], [3.0, -40.0], [5.0, 6.0]]
    assert mine.labels is not None
    assert mine.labels.tolist() == [False, True, True]


def test_without_labels_every_column_is_a_channel(tmp_path: Path) -> None:
    mine = load(file(tmp_path, "\ufeffa,b\n1,2\n3,4\n"), limit=1)
    assert mine.channels == ("a", "b"), "a byte order mark is no part of a name"
    assert mine.records.tolist() == [[1.0, 2.0]]
    assert mine.labels is None


def test_a_compressed_file(tmp_path: Path) -> None:
    path = tmp_path / "mine.csv.gz"
    path.write_bytes(gzip.compress(b"a\n1\n"))
    assert load(str(path)).records.tolist() == [[1.0]]


@pytest.mark.parametrize(
    ("text", "label", "says"),
    [
        ("a,b\n1,2\n1,x\n", None, "mine.csv, line 3: column 'b' is 'x', not a number"),
        ("timestamp,value\n1,nan\n", None, "mine.csv: no column holds plain numbers"),
        ("timestamp,value\n1,2\nTotal,2\n", None, "mine.csv, line 3: the row has no timestamp"),
        ("a,b\n1,2,3\n", None, "mine.csv, line 2: 3 values, but the header names 2 columns"),
        ('a,b\n"1\n",2\n3\n', None, "mine.csv, line 4: 1 values, but the header names 2 columns"),
        ("a,b\n1,7\n", "b", "mine.csv, line 2: the label 'b' is '7': use 0 or 1"),
        ("a,b\n1,2\n", "c", "mine.csv, line 1: no column 'c'; there are a, b"),
        ("b\n1\n", "b", "mine.csv, line 1: the only column is the label column"),
        ("a,b\n", None, "mine.csv: no records below the header"),
        ("", None, "mine.csv: empty; the first line must name the columns"),
        ("1,2\n3,4\n", None, "mine.csv, line 1: '1,2' are numbers; the first line must name the columns"),
        ("a,a,b\n0,1,2\n", "a", "mine.csv: 2 columns are called 'a'"),
    ],
)
def test_what_is_wrong_is_told_with_the_line(tmp_path: Path, text: str, label: str | None, says: str) -> None:
    with pytest.raises(BadData) as raised:
        load(file(tmp_path, text), label)
    assert says in str(raised.value)


@pytest.mark.parametrize("name", ["none.csv", "."])
def test_a_file_that_cannot_be_opened(tmp_path: Path, name: str) -> None:
    with pytest.raises(BadData, match=str(tmp_path)):
        load(str(tmp_path / name))


def test_a_file_from_a_spreadsheet(tmp_path: Path) -> None:
    path = tmp_path / "mine.csv"
    path.write_text("Leitstand;;\n\nDruck;Wärme;Fehler\n1,5;2;0\n\n1.003,25;4;1\n", encoding="cp1252")
    with pytest.raises(BadData, match=r"line 3 is not valid text in utf-8.*--encoding"):
        load(str(path), "Fehler")
    mine = load(str(path), "Fehler", encoding="cp1252")
    assert mine.channels == ("Druck", "Wärme")
    assert mine.records.tolist() == [[1.5, 2.0], [1003.25, 4.0]]


@pytest.mark.parametrize("text", ["a;b\n1.002;1\n", "a\n1.002\n"])
def test_an_ambiguous_number_needs_the_decimal_mark(tmp_path: Path, text: str) -> None:
    with pytest.raises(BadData, match=r"line 2: column 'a' is '1.002'.*--decimal"):
        load(file(tmp_path, text))
    assert [load(file(tmp_path, text), decimal=mark).records[0, 0] for mark in ".,"] == [1.002, 1002]


def test_a_broken_archive_is_told(tmp_path: Path) -> None:
    (tmp_path / "broken.csv.gz").write_bytes(gzip.compress(b"a\n1\n")[:-4])
    with pytest.raises(BadData, match=r"broken\.csv\.gz: "):
        load(str(tmp_path / "broken.csv.gz"))


@pytest.mark.parametrize(
    "text",
    [
        "timestamp,value\n2024-05-01 00:00:00,1.5\n2024-05-01 00:05:00,3\n",
        "Timestamp,value\n1714521600,1.5\n1714521900,3\n",
        "Pump 4, hall B\ntimestamp,value,note\nUTC,bar,\n03/07/2024,1.5,7\n04/07/2024,3,checked\n",
        "Tag;host;value\n01.05.2024;10.0.0.1;1,5\n02.05.2024;10.0.0.1;3\n",
        ",time,value,spare\n0,10,1.5,\n1,20,3,\n",
    ],
)
def test_times_and_text_are_not_scored(tmp_path: Path, text: str) -> None:
    mine = load(file(tmp_path, text))
    assert (mine.channels, mine.records.tolist()) == (("value",), [[1.5], [3.0]])


def test_a_column_of_durations_is_scored(tmp_path: Path) -> None:
    assert load(file(tmp_path, "time,size\n9,1\n4,2\n")).channels == ("time", "size")


def test_columns_can_be_chosen(tmp_path: Path) -> None:
    mine = load(file(tmp_path, "a,b,c\n1,2,3\n"), columns=["C", "1"])
    assert (mine.records.tolist(), mine.ignored) == ([[3.0, 1.0]], ("b",))


def test_missing_readings_repeat_the_previous_value_and_reach_the_feeder(tmp_path: Path) -> None:
    mine = load(file(tmp_path, "timestamp,value\n1,\n2,1.125\n3,nan\n4,inf\n"))
    assert (mine.records.ravel().tolist(), mine.missing) == ([1.125, 1.125, 1.125, 1e150], 2)
    mine.save(tmp_path / "saved.csv")
    assert load(str(tmp_path / "saved.csv"), decimal=".").records.tolist() == mine.records.tolist()
