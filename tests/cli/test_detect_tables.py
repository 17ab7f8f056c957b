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
        (CLEAN, "utf-8-sig", "UTF-8-SIG with commas: value; timestamp: dates"),
        (CLEAN, "utf-16", "UTF-16 with commas"),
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
    assert scores(path) == pytest.approx(expected, abs=1e-4)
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
