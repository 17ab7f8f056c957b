"""The districts adopt a good model, reject a bad model, and roll back on one vote."""

from __future__ import annotations

from examples.districts.__main__ import main


async def test_the_districts_decide_together(tmp_path, capsys):
    await main(tmp_path)
    lines = capsys.readouterr().out.splitlines()
    assert [line.partition(": ")[2] for line in lines if " proposes " in line] == [
        "accepted as decision 0, yes votes: 3",
        "rejected",
        "accepted as decision 1, yes votes: 1",
    ]
    assert [line.partition(": ")[2] for line in lines if "in use" in line] == ["1 1 1 1", "1 1 1 1", "0 0 0 0"]
