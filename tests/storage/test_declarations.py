"""The comparison of a starting declaration with those that have started."""

import pytest

from agentbus.storage._declarations import Declaration, Reader, compare, decode_history, encode_history, with_started
from agentbus.storage._declarations._model import MAX_DECLARATIONS


def singleton(readers):
    """Each word of `readers` is DURABLE:TOPIC or DURABLE:TOPIC:METHOD."""
    pairs = (word.split(":") for word in readers.split())
    return Declaration(
        kind="singleton",
        version=1,
        readers=tuple(Reader("a.B", topic, name, *method) for name, topic, *method in pairs),
    )


@pytest.mark.parametrize(
    ("history", "starting", "continues"),
    [
        (["a:>"], "b:>", {"b": "a"}),
        (["a:>"], "b:> a:>", {"a": "a"}),
        (["a:eu"], "b:us", {}),
        (["a:"], "b:*", {}),
        (["a:eu"], "b:*", {"b": "a"}),
        (["a:eu b:us"], "b:eu a:us", {"b": "a", "a": "b"}),
        (["a:>", "b:>"], "a:>", {"a": "b"}),
        (["a:>:book", ""], "b:>:book", {"b": "a"}),
        (["a:>:book", ""], "b:>:audit", {}),
        (["a:>", "b:>", ""], "a:>", {"a": "b"}),
        (["a:>:book"], "b:>:book c:>:audit", {"b": "a"}),
        (["b:>:book c:>:audit"], "a:>:book", {"a": "b"}),
        (["b:>:book c:>:audit", "a:>:book"], "b:>:book c:>:audit", {"b": "a", "c": "c"}),
        (["a:>:book"], "b:eu:book c:us:other", {"b": "a", "c": "a"}),
        (["a:eu b:us"], "a:>", {"a": "ab"}),
        (["a:>", "b:>"], "b:> c:>", {"b": "b"}),
    ],
)
def test_reader_continues_only_from_the_reader_that_it_replaces(history, starting, continues):
    found = compare(tuple(map(singleton, history)), singleton(starting), upgrades=False)
    assert found.refusal is None
    assert {
        new.durable: "".join(old.durable for old in olds) for new, (olds, _) in found.predecessors.items()
    } == continues


@pytest.mark.parametrize(("stored", "starting"), [("a:eu b:*", "c:>"), ("c:>", "a:> b:>"), ("a:> b:>", "c:> d:>")])
def test_reader_with_two_possible_positions_is_refused(stored, starting):
    assert "'a' and 'b'" in compare((singleton(stored),), singleton(starting), upgrades=False).refusal.cause


def test_history_is_bounded_and_identifies_rollbacks():
    releases = [Declaration(kind="entity", version=1, fields=bytes([n])) for n in range(MAX_DECLARATIONS + 1)]
    history = ()
    for each in releases:
        history = decode_history(encode_history(with_started(with_started(history, each), each)))
    assert history == tuple(releases[1:])
    assert [compare(history, releases[n], upgrades=False).rollback for n in (0, 1, -1)] == [False, True, False]
