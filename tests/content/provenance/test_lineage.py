"""Trees of sources and of what was made from them, also from claims that nobody should believe."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from agentbus.content._cid import Cid
from agentbus.content.provenance._lineage import Lineage, made_from, sources
from agentbus.content.provenance._lineage_output import records, rows
from agentbus.content.provenance._signed_statements import OriginClaim

from .origins import art, claim

NAMES = {art(name): name for name in ("model", "data", "code", "raw", "report", "a", "b")}


def known(*claims: OriginClaim) -> Callable[[Cid], Sequence[OriginClaim]]:
    return lambda cid: [each for each in claims if each.origin.cid == cid]


def drawn(lineage: Lineage, limit: int = 100) -> list[str]:
    """The tree with names in place of addresses, and who states it."""
    lines: list[str] = []
    for _, artifact, by, _, _ in rows(lineage, limit):
        address = artifact.lstrip("│├└─ ").partition(" ")[0]
        name = next((name for cid, name in NAMES.items() if str(cid) == address), address)
        lines.append(f"{artifact.replace(address, name)} {by.partition(' in ')[0]}".rstrip())
    return lines


MODEL, DATA, REPORT = claim("model", "data", "code"), claim("data", "raw"), claim("report", "model", "raw")


def test_sources_are_found_through_all_steps() -> None:
    assert drawn(sources(art("model"), known(MODEL, DATA, REPORT))) == [
        "model trainer on n1",
        "├─ data trainer on n1",
        "│  └─ raw",
        "└─ code",
    ]


def test_everything_made_from_an_input_is_found_through_all_steps() -> None:
    lineage = made_from(art("raw"), [REPORT, MODEL, DATA, claim("code")])
    assert [NAMES[step.cid] for step in lineage.steps] == ["raw", "report", "data", "model"]
    assert drawn(lineage) == [
        "raw",
        "├─ report trainer on n1",
        "└─ data trainer on n1",
        "   └─ model trainer on n1",
        "      └─ report trainer on n1",
    ]


def test_a_row_tells_when_who_with_what_and_how_sure_that_is() -> None:
    tree = sources(art("model"), known(claim("model", "data", agent="")))
    assert list(rows(tree, 10)) == [
        ("2027-01-15 08:00:00", str(art("model")), "n1 in town", "train.py", "a claim: not signed"),
        ("", f"└─ {art('data')}", "", "", "no statement"),
    ]


def test_records_hold_all_facts() -> None:
    first, second = records(sources(art("model"), known(claim("model", "data"))))
    assert first == {
        "cid": str(art("model")),
        "wanted": True,
        "known": True,
        "made_from": [str(art("data"))],
        "program": "train.py",
        "agent": "trainer",
        "node": "n1",
        "realm": "town",
        "made_us": 1_800_000_000_250_000,
        "proof": "none",
    }
    assert second == {"cid": str(art("data")), "wanted": False, "known": False}


def test_two_creators_of_one_artifact_have_a_line_each() -> None:
    other = claim("model", "raw", agent="", node="n2")
    assert drawn(sources(art("model"), known(MODEL, other, MODEL))) == [
        "model trainer on n1",
        "├─ data",
        "└─ code",
        "model n2",
        "└─ raw",
    ]


def test_statements_about_another_artifact_are_passed_over() -> None:
    assert drawn(sources(art("model"), lambda _: [DATA])) == ["model"]


def test_artifacts_made_from_each_other_are_shown_once() -> None:
    a, b = claim("a", "b", "a"), claim("b", "a")
    there = " (continued on another line)"
    assert drawn(sources(art("a"), known(a, b))) == [
        "a trainer on n1",
        "├─ b trainer on n1",
        f"│  └─ a{there} trainer on n1",
        f"└─ a{there} trainer on n1",
    ]
    assert [NAMES[step.cid] for step in made_from(art("a"), [a, b]).steps] == ["a", "b"]
    assert len(drawn(made_from(art("a"), [a, b]))) == 4


def test_a_chain_of_10_000_steps_is_followed_to_its_end() -> None:
    chain = [claim(str(number), str(number + 1)) for number in range(10_000)]
    by_cid = {each.origin.cid: [each] for each in chain}
    up = sources(art("0"), lambda cid: by_cid.get(cid, ()))
    down = made_from(art("10000"), chain)
    assert (up.whole, up.steps[-1].cid) == (True, art("10000"))
    assert (down.whole, down.steps[-1].cid) == (True, art("0"))
    assert len(list(rows(up, 50))) == 51
    assert list(rows(down, 50))[-1][1].strip() == "└─ 1 more"


def test_sources_without_end_are_cut_off() -> None:
    asked: list[Cid] = []

    def invent(cid: Cid) -> list[OriginClaim]:
        asked.append(cid)
        return [claim("", cid=cid, made_from=(art(str(cid)),))]

    lineage = sources(art("a"), invent, limit=500)
    assert (lineage.whole, len(lineage.steps), len(asked)) == (False, 500, 500)


def test_a_tree_with_2_to_the_100_ways_is_drawn_in_a_few_lines() -> None:
    layers = [claim(f"{side}{depth}", f"x{depth + 1}", f"y{depth + 1}") for depth in range(100) for side in "xy"]
    assert len(list(rows(sources(art("x0"), known(*layers)), 1000))) == 1 + 2 * 100 + 2 * 99


def test_the_nearest_artifacts_are_shown_and_the_others_counted() -> None:
    wide = claim("model", *(str(number) for number in range(500)))
    shown = drawn(sources(art("model"), known(wide)), limit=3)
    assert len(shown) == 4
    assert shown[-1] == "└─ 498 more"
