"""Values that protobuf would silently store as something else."""

import pytest

from agentbus import Message, Time


class Mail(Message, package="value_shapes"):
    to: list[str]
    counts: dict[str, int]
    weight: float
    subject: str
    at: Time
    note: str | None = None
    answer: Mail | None = None


class Sack(Message, package="value_shapes"):
    top: Mail
    mails: list[Mail]
    by_town: dict[str, Mail]


BUILDERS = [
    lambda fields: Mail(**fields),
    lambda fields: Sack(top={"answer": fields}).top.answer,
    lambda fields: Sack(mails=[Mail(), fields]).mails[1],
    lambda fields: Sack(mails=iter([fields])).mails[0],
]


@pytest.mark.parametrize("build", [*BUILDERS, lambda fields: Sack(by_town={"a": fields})])
@pytest.mark.parametrize(("name", "value"), [("to", "ann"), ("to", ""), ("to", {"ann": 1}), ("counts", "ab")])
def test_wrong_shape_raises(build, name, value):
    with pytest.raises(TypeError, match=rf"\.{name} takes (list|dict)\["):
        build({name: value})


def test_assigned_string_leaves_the_list_unchanged():
    mail = Mail(to=["ann"])
    with pytest.raises(TypeError, match=r"Mail\.to takes list\[str\]"):
        mail.to = "bob"
    assert mail.to == ["ann"]


@pytest.mark.parametrize("build", BUILDERS)
def test_other_iterables_are_lists(build):
    for value in (("ann",), {"ann"}, (each for each in ["ann"]), {"ann": 1}.keys(), Mail(to=["ann"]).to):
        assert build({"to": value, "note": None, "counts": None}).to == ["ann"]


@pytest.mark.parametrize("build", BUILDERS)
@pytest.mark.parametrize("name", ["weight", "subject", "at"])
def test_none_warns_at_the_callers_line(build, name):
    with pytest.warns(UserWarning, match=rf"\.{name} is not optional") as caught:
        assert build({name: None}) == Mail()
    assert [each.filename for each in caught] == [__file__]


def test_reading_a_missing_key_creates_it():
    counts = Mail().counts
    assert (counts.get("a"), "b" in counts, counts["c"]) == (None, False, 0)
    assert list(counts) == ["c"]
