"""Characters that a server has cut in two."""

import pytest

from agentbus.conversations._surrogates import SurrogateJoiner


@pytest.mark.parametrize(
    ("pieces", "whole"),
    [
        (["plain ", "text"], "plain text"),
        (["a \ud83d", "\ude00 face"], "a 😀 face"),
        (["\ud83d", "", "\ude00"], "😀"),
        (["cut \ud83d"], "cut \ufffd"),
        (["\ude00 alone"], "\ufffd alone"),
        (["ä", "ß😀"], "äß😀"),
    ],
)
def test_halves_of_characters_are_joined(pieces, whole):
    characters = SurrogateJoiner()
    assert "".join([*map(characters.take, pieces), characters.end()]) == whole
