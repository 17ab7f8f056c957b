"""Tables as people save them give ``agentbus detect`` the times, numbers and scores of the clean file."""

from __future__ import annotations

import asyncio
import csv
import math
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agentbus.cli import main
from tests.cli.commands import agentbus, line, python

START = datetime(2014, 4, 1, tzinfo=UTC)
READINGS = [
    (START + timedelta(hours=2 * n), round(20.0 + 2.0 * math.sin(n / 4.0) + (9.0 if n == 150 else 0.0), 3))
    for n in range(200)
]
"""The first days of a stream score 0: a short file would hide a wrong reading."""


def rows(time: Callable[[datetime], str], value: Callable[[float], str] = str, between: str = ",") -> str:
    return "".join(f"{time(at)}{between}{value(x)}\n" for at, x in READINGS)


def iso(at: datetime) -> str:
    return f"{at:%Y-%m-%d %H:%M:%S}"


def decimal_comma(value: float) -> str:
    return str(value).replace(".", ",")


CLEAN = "timestamp,value\n" + rows(iso)


def scores(path: Path, *words: str) -> list[float]:
    out = path.with_suffix(".scores")
    assert main(["detect", str(path), "--out", str(out), *words]) == 0
    return [float(row["score"]) for row in csv.DictReader(out.read_text().splitlines())]


@pytest.fixture(scope="module")
def expected(tmp_path_factory: pytest.TempPathFactory) -> list[float]:
    path = tmp_path_factory.mktemp("clean") / "clean.csv"
    path.write_text(CLEAN)
    found = scores(path)
    assert max(found) == found[150] > 0.9
    return found


@pytest.mark.parametrize(
    ("text", "encoding", "told"),
    [
        (CLEAN, "utf-8-sig", "UTF-8 with commas: value; timestamp: dates"),
        (CLEAN, "utf-16", "UTF-16 with commas"),
        ("\ufeff" + CLEAN, "utf-16-be", "UTF-16-BE with commas"),
        (CLEAN, "utf-16-le", "UTF-16-LE with commas"),
        ("timestamp,value,Ort\n" + rows(iso, lambda x: f"{x},Köln"), "cp1252", "CP1252"),
        (CLEAN.replace("\n", "\r\n"), "utf-8", "UTF-8 with commas"),
        (CLEAN.replace("\n", "\r"), "utf-8", "UTF-8 with commas"),
        (CLEAN.replace("timestamp,value", " TIMESTAMP , Value "), "utf-8", "commas: Value; TIMESTAMP"),
        (CLEAN.replace("\n", "\n\n"), "utf-8", "UTF-8"),
        (CLEAN.replace("\n", ",,\n").replace("value,,", "value,x,"), "utf-8", "UTF-8"),
        ("Readings of April,\n\n" + CLEAN, "utf-8", "commas below line 2: value"),
        ("timestamp,value\n,kPa\n" + rows(iso), "utf-8", "UTF-8"),
        (
            "sep=;\ntimestamp;value\n" + rows(iso, decimal_comma, ";"),
            "utf-8",
            "semicolons below line 1: value with decimal",
        ),
        ("timestamp\tvalue\n" + rows(iso, str, "\t"), "utf-8", "with tabs"),
        ("timestamp|value\n" + rows(iso, str, "|"), "utf-8", "with bars"),
        ("timestamp,value\n" + rows(iso, lambda x: f'"{decimal_comma(x)}"'), "utf-8", "value with decimal commas"),
        ("timestamp,value\n" + rows(iso, lambda x: f"{x:.5e}".replace("e", "E")), "utf-8", "UTF-8"),
        ("timestamp,value\n" + rows(lambda at: f"{at:%d/%m/%Y %H:%M}"), "utf-8", "timestamp: day-first"),
        ("timestamp,value\n" + rows(lambda at: f"{at:%m/%d/%Y %I:%M %p}"), "utf-8", "timestamp: month-first"),
        ("timestamp,value\n" + rows(lambda at: f"{at:%d.%m.%Y %H:%M}"), "utf-8", "timestamp: dates"),
        ("timestamp,value\n" + rows(lambda at: f"{at:%d %B %Y %H:%M}"), "utf-8", "timestamp: dates"),
        ("timestamp,value\n" + rows(lambda at: f"{at:%Y-%m-%dT%H:%M:%SZ}"), "utf-8", "timestamp: dates"),
        ("timestamp,value\n" + rows(lambda at: f"{at.timestamp():.0f}"), "utf-8", "timestamp: numbers of s"),
        ("timestamp,value\n" + rows(lambda at: f"{at.timestamp():.0f}000"), "utf-8", "timestamp: numbers of ms"),
        ("timestamp,value\n" + rows(lambda at: f"{at.timestamp():.0f}000000"), "utf-8", "timestamp: numbers of us"),
        ("timestamp,value\n" + rows(lambda at: f"{at.timestamp():.0f}000000000"), "utf-8", "timestamp: numbers of ns"),
        (
            "timestamp,value\n" + rows(lambda at: f"{at.timestamp() / 86400 + 25569:.9f}"),
            "utf-8",
            "timestamp: numbers of days",
        ),
    ],
)
def test_a_variant_scores_like_the_clean_file(
    text: str, encoding: str, told: str, expected: list[float], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "readings.csv"
    path.write_bytes(text.encode(encoding))
    words = () if encoding.startswith("utf-8") else ("--encoding", encoding)
    assert scores(path, *words) == pytest.approx(expected, abs=1e-4)
    assert told in capsys.readouterr().err


@pytest.mark.parametrize(
    ("header", "words"),
    [
        ("When,Level", ("--time", "when", "--columns", "LEVEL")),
        ("When,Level", ("--time", "1", "--columns", "2")),
        ("value,value", ("--time", "1", "--columns", "2")),
    ],
)
def test_columns_are_chosen_by_name_or_place(
    header: str, words: tuple[str, ...], expected: list[float], tmp_path: Path
) -> None:
    path = tmp_path / "readings.csv"
    path.write_text(f"{header}\n{rows(iso)}")
    assert scores(path, *words) == expected


def test_an_option_decides_between_two_meanings(tmp_path: Path) -> None:
    days = [START + timedelta(days=n) for n in range(12)]
    path = tmp_path / "readings.csv"
    path.write_text("timestamp,value\n" + "".join(f"{at:%d/%m/%Y},1\n" for at in days))
    assert main(["detect", str(path)]) == 1
    for order, second in (("day-first", "2014-04-02 00:00:00"), ("month-first", "2014-02-04 00:00:00")):
        out = tmp_path / "out.csv"
        assert main(["detect", str(path), "--dates", order, "--out", str(out)]) == 0
        assert out.read_text().splitlines()[2].startswith(second)


def saved(tmp_path: Path, separator: str, cells: list[str]) -> str:
    with (tmp_path / "t.csv").open("w", encoding="utf-8", newline="") as file:
        csv.writer(file, delimiter=separator).writerows([("timestamp", "value"), *enumerate(cells)])
    return str(tmp_path / "t.csv")


@pytest.mark.parametrize(
    ("separator", "cells", "decimal", "values"),
    [
        (",", ["1.002", "998"], "", [1.002, 998]),
        (",", ["1,002", "2.5"], "", [1002, 2.5]),
        (",", ["1.002", "2,5"], "", [1002, 2.5]),
        (",", ["1.002"], ",", [1002]),
        (";", ["1.002", "-21,5", "\u22123", "1\u202f000"], "", [1002, -21.5, -3, 1000]),
        (";", ["1,002", "0,125"], "", [1.002, 0.125]),
        (";", ["1.002", "1.000.000"], "", [1002, 10**6]),
        (";", ["1.002"] * 1500 + ["2,5"], "", [1002] * 1500 + [2.5]),
        (";", ["1.002"], ".", [1.002]),
        ("\t", ["1.002", "1e-3", "1'000.5", "-inf"], "", [1.002, 0.001, 1000.5, -math.inf]),
    ],
)
def test_a_number_is_read_with_the_decimal_mark_of_its_table(
    separator: str,
    cells: list[str],
    decimal: str,
    values: list[float],
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main(["detect", saved(tmp_path, separator, cells), *(["--decimal", decimal] if decimal else [])]) == 0
    assert [float(row["value"]) for row in csv.DictReader(capsys.readouterr().out.splitlines())] == values


@pytest.mark.parametrize(
    ("separator", "cells", "words", "cause"),
    [
        (";", ["20,5", "21.5"], (), "line 3: 'value' is '21.5', which does not fit the decimal comma that '20,5'"),
        (",", ["20.5", "21,5"], (), "line 3: 'value' is '21,5', which does not fit the decimal point that '20.5'"),
        (",", ["1.002"] * 1500 + ["2,5"], (), "line 1502: 'value' is '2,5', which does not fit the decimal point"),
        (";", ["21.5"], ("--decimal", ","), "line 2: 'value' is '21.5', which does not fit the decimal comma"),
        (";", ["998", "1.002"], (), "line 3: 'value' is '1.002', which may be 1.002 or 1002"),
        (";", ["998", "1,002"], (), "line 3: 'value' is '1,002', which may be 1.002 or 1002"),
        ("\t", ["998", "-1.002"], (), "line 3: 'value' is '-1.002', which may be -1002 or -1.002"),
    ],
)
def test_mixed_or_ambiguous_numbers_are_refused(
    separator: str,
    cells: list[str],
    words: tuple[str, ...],
    cause: str,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main(["detect", saved(tmp_path, separator, cells), *words]) == 1
    error = capsys.readouterr().err
    assert cause in error
    assert "--decimal" in error


@pytest.mark.parametrize("cell", ["1 2", "1,2,3", "01.05.2024", "1_0"])
def test_digits_with_stray_separators_are_not_a_number(
    cell: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["detect", saved(tmp_path, ";", ["2,5", cell])]) == 1
    assert f"line 3: 'value' is '{cell}', not a number" in capsys.readouterr().err


def test_numeric_times_are_read_like_other_numbers(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (path := tmp_path / "t.csv").write_text("timestamp;value\n999;1\n1.000;2\n")
    assert main(["detect", str(path)]) == 1
    assert "line 3: 'timestamp' is '1.000', which may be 1.000 or 1000" in capsys.readouterr().err
    assert main(["detect", str(path), "--decimal", ","]) == 0
    assert capsys.readouterr().out.splitlines()[2].startswith("1000,2,")
    path.write_text("timestamp;value\n41730;1\n41730,5;2\n")
    assert main(["detect", str(path)]) == 0
    assert "numbers of days" in capsys.readouterr().err
    path.write_text("timestamp;value\n1;1\nnan;2\n")
    assert main(["detect", str(path)]) == 1
    assert "line 3: 'timestamp' is 'nan'" in capsys.readouterr().err


@pytest.mark.parametrize("detector", ["default", "best"])
def test_a_month_stands_for_its_first_day(detector: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    outputs: list[str] = []
    for form in ("{}-{:02}-01 00:00:00", "{}-{:02}", "{}/{:02}"):
        months = "".join(f"{form.format(1749 + n // 12, n % 12 + 1)},{x}\n" for n, (_, x) in enumerate(READINGS))
        (tmp_path / "t.csv").write_text(f"timestamp,value\n{months}")
        assert main(["detect", str(tmp_path / "t.csv"), "--detector", detector]) == 0
        outputs.append(capsys.readouterr().out)
    assert outputs == [outputs[0]] * 3


@pytest.mark.parametrize(
    ("content", "words", "cause"),
    [
        (f"{CLEAN * 3}Köln".encode("cp1252"), (), "line 604 is not valid text in utf-8"),
        (CLEAN.encode("utf-16"), (), "line 1 is not valid text in utf-8"),
        (CLEAN.encode("utf-16-le"), (), "NUL characters"),
        (CLEAN.encode("utf-16-be"), ("--time", "1", "--columns", "2"), "NUL characters"),
        (CLEAN.encode("utf-16-le"), ("--encoding", "utf-16"), "line 1 is not valid text in utf-16"),
    ],
    ids=["cp1252", "utf-16", "utf-16-le", "by position", "no byte order mark"],
)
def test_an_encoding_is_never_guessed(
    content: bytes, words: tuple[str, ...], cause: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "t.csv").write_bytes(content)
    assert main(["detect", str(tmp_path / "t.csv"), *words]) == 1
    error = capsys.readouterr().err
    assert cause in error
    assert "--encoding" in error


@pytest.mark.parametrize("name", ["klingon", "base64"])
def test_an_unknown_encoding_is_refused(name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["detect", saved(tmp_path, ",", ["1"]), "--encoding", name]) == 1
    assert f"the encoding '{name}' is unknown" in capsys.readouterr().err


@pytest.mark.slow
async def test_standard_input_refuses_a_date_with_two_meanings_at_once() -> None:
    async with python("-m", "agentbus", "detect", "-", stdin=asyncio.subprocess.PIPE) as process:
        assert process.stdin is not None
        process.stdin.write(b"timestamp,value\n03/07/2014,2.5\n")
        await process.stdin.drain()  # it stays open
        told = await line(process.stderr)
        assert "Give --dates day-first or --dates month-first" in told
        assert await process.wait() == 1
    ended = await agentbus("detect", "-", "--dates", "day-first", stdin="timestamp,value\n03/07/2014,2.5\n")
    assert ended.out == "timestamp,value,score\n2014-07-03 00:00:00,2.5,0.0\n"
