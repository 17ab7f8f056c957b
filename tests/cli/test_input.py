"""Input that is endless, or is not text."""

from __future__ import annotations

import gzip
import io
import os
import re
import tarfile
import zipfile
from itertools import chain, islice, repeat

import pytest

from agentbus.tables import BadInput, Table
from agentbus.tables._table_reader import MAX_LINE
from tests.cli.commands import agentbus, finish, line, running, start

CSV = b"timestamp,value\n1700000000,1\n1700000060,2\n"


def workbook():
    file = io.BytesIO()
    with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("xl/workbook.xml", CSV)
    return file.getvalue()


def tarred():
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w") as archive:
        archive.addfile(tarfile.TarInfo("readings.csv"))
    return file.getvalue()


FILES = {
    "xlsx": workbook(),
    "xls": bytes.fromhex("d0cf11e0a1b11ae1") + bytes(504),
    "gzip": gzip.compress(CSV),
    "tar": tarred(),
}


@pytest.mark.parametrize("what", FILES)
async def test_detect_refuses_a_workbook_or_an_archive_with_the_remedy(tmp_path, what):
    (tmp_path / "readings.csv").write_bytes(FILES[what])
    done = await agentbus("detect", "readings.csv", cwd=tmp_path)
    assert (done.status, done.out) == (1, "")
    assert re.search("--encoding.*workbook, save it as CSV.*archive, unpack it", done.err)


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("words", "content", "remedy"),
    [
        (("detect", "-"), FILES["xlsx"], "save it as CSV"),
        (("call", "agent", "Type", "-"), FILES["xlsx"], "a text file in UTF-8"),
        (("call", "agent", "Type", "-"), "{}".encode("utf-16"), "a text file in UTF-8"),
    ],
    ids=["detect", "call", "call with utf-16"],
)
async def test_standard_input_must_be_utf_8(tmp_path, words, content, remedy):
    (tmp_path / "input").write_bytes(content)
    with (tmp_path / "input").open("rb") as source:
        done = await finish(await start("-m", "agentbus", *words, stdin=source))
    assert re.search(f"standard input, line .*{remedy}", done.err)


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize(
    ("words", "limit"),
    [
        (("call", "agent", "Type", "-"), "256 MiB"),
        (("load", "agent", "Type", "--data", "/dev/zero"), "256 MiB"),
        (("detect", "-"), "16,777,216 characters"),
        (("detect", "/dev/zero"), "16,777,216 characters"),
    ],
)
async def test_endless_input_ends_at_the_limit_that_the_help_states(server, words, limit):
    link = () if words[0] == "detect" else ("--url", server.url)
    with open("/dev/zero", "rb") as zeros:  # noqa: ASYNC230
        done = await finish(await start("-m", "agentbus", *words, *link, stdin=zeros))
    assert done.status != 0
    assert f"the limit of {limit}" in done.err
    assert limit in " ".join((await agentbus(words[0], "--help")).out.split())


@pytest.mark.slow
def test_table_limits_each_row_and_not_the_stream():
    header, filler = ["timestamp,value,note\n"], "x" * 100_000
    rows = 2 * MAX_LINE // len(filler)
    records = Table(chain(header, repeat(f"1700000000,1,{filler}\n")), "feed").rows()
    assert len(list(islice(records, rows))) == rows
    with pytest.raises(BadInput, match="longer than the limit"):
        next(Table(chain(header, ['1,1,"\n'], repeat(f'{filler}","\n')), "feed").rows())


async def test_detect_scores_a_named_pipe_while_it_is_open(tmp_path):
    os.mkfifo(tmp_path / "feed")
    with open(tmp_path / "feed", "r+b", buffering=0) as feed:  # noqa: ASYNC230
        feed.write(CSV)
        async with running("detect", "feed", cwd=tmp_path) as command:
            assert await line(command.stdout) == "timestamp,value,score\n"
            assert (await line(command.stdout)).startswith("1700000000,1,")


@pytest.mark.parametrize(("text", "cause"), [("", "is empty"), ('{"a": 1,}', "is not JSON: .* line 1 column")])
async def test_call_says_what_is_wrong_with_standard_input(text, cause):
    done = await agentbus("call", "agent", "Type", "-", stdin=text)
    assert done.status == 2
    assert re.search(f"standard input {cause}", done.err)
