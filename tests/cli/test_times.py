"""Every command takes times as plain seconds, or with a unit."""

from __future__ import annotations

from argparse import Action, ArgumentTypeError
from collections.abc import Iterator

import pytest

from agentbus.cli._common_options import duration, seconds, whole_seconds
from agentbus.cli._main import COMMANDS, main, parse
from docs._reference.commands import parser, verbs


def times() -> Iterator[tuple[str, Action]]:
    """The arguments that are times, by command."""
    for name in COMMANDS:
        made = parser(name)[1]
        for each in (made, *(below for _, _, below in verbs(made))):
            for action in each._actions:
                if "seconds" in (action.help or "") or "TIME" in str(action.metavar):
                    yield f"{each.prog} {action.option_strings[0]}", action


@pytest.mark.parametrize(("name", "action"), list(times()), ids=lambda value: value if isinstance(value, str) else "")
def test_a_time_has_a_unit_or_is_in_seconds(name: str, action: Action) -> None:
    read = action.type
    assert callable(read), name
    before, same = ("5/", "5/60") if name.endswith("--quota") else ("", read("60"))
    assert read(f"{before}60") == read(f"{before}60s") == read(f"{before}1m") == same
    with pytest.raises(
        ArgumentTypeError, match="Write seconds, such as 30, or add a unit, such as 500ms, 30s, 5m or 1h"
    ):
        read(f"{before}1 fortnight")


def test_the_commands_that_take_times_are_found() -> None:
    found = {name for name, _ in times()}
    assert {"agentbus ps --interval", "agentbus run --drain", "agentbus content add --wait"} <= found
    assert len(found) > 15


def test_plain_numbers_are_read_as_python_does() -> None:
    assert [seconds(text) for text in ("2", " .5", "5.", "1e3", "+3")] == [2.0, 0.5, 5.0, 1000.0, 3.0]
    assert [duration(text) for text in ("250ms", "1.5 h", "7d")] == [0.25, 5400.0, 604800.0]
    assert [whole_seconds(text) for text in ("3600", "1.1m", "30d")] == [3600, 66, 2592000]


@pytest.mark.parametrize("text", ["0", "-1", "0ms", "nan", "inf", "1e999", "", "s", "5 m 3 s", "2d"])
def test_what_is_no_time_to_wait_is_refused(text: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["ps", f"--timeout={text}"]) == 2
    assert "is not a time above 0, a day at most. Write seconds, such as 30, or add a unit" in capsys.readouterr().err


def test_a_validity_has_whole_seconds(capsys: pytest.CaptureFixture[str]) -> None:
    words = ["realm", "token", "plant", "token.jwt", "--node", "north"]
    assert parse([*words, "--valid", "2d"])[1].valid == 172800
    assert main([*words, "--valid", "1500ms"]) == 2
    assert (
        "not a whole number of seconds. Write 3600, or add a unit, such as 30s, 5m, 1h or 7d" in capsys.readouterr().err
    )
