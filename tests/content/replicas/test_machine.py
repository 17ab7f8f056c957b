"""How many copies there are, while stores come, go and die. In virtual time, without disks."""

from __future__ import annotations

from random import Random

import pytest

from .hall import Hall, item


def begun(*stores: str, seed: int = 0, **options: float) -> Hall:
    hall = Hall(seed, **options)
    for store in stores:
        hall.start(store)
    return hall


def test_copies_are_made_until_enough_stores_have_them() -> None:
    hall = begun("a", "b", "c", "d", "e")
    wanted = item("x", "a")
    hall.put(wanted)
    hall.run(15.0)
    assert len(hall.stores(wanted)) == 3
    assert hall.fetched == 2


def test_copies_wait_for_stores_that_are_not_there_yet() -> None:
    hall = begun("a")
    wanted = item("x", "a")
    hall.put(wanted)
    hall.run(100.0)
    assert hall.lacking
    hall.start("b")
    hall.run(60.0)
    assert hall.stores(wanted) == {"a", "b"}
    hall.start("c")
    hall.run(60.0)
    assert hall.stores(wanted) == {"a", "b", "c"}


def test_copies_that_are_lost_are_replaced_also_those_of_the_owner() -> None:
    hall = Hall(1)
    nodes = {store: hall.start(store) for store in "abcdef"}
    wanted = item("x", "a")
    hall.put(wanted)
    hall.run(15.0)
    for _ in range(3):
        lost = min(hall.stores(wanted))
        hall.kill(nodes[lost])
        hall.run(60.0)
        assert len(hall.stores(wanted)) == 3
    assert hall.fetched == 5


def test_copies_of_a_store_that_returns_are_released_after_a_while() -> None:
    hall = Hall(2)
    nodes = {store: hall.start(store) for store in "abcde"}
    wanted = item("x", "a")
    hall.put(wanted)
    hall.run(15.0)
    lost = max(hall.stores(wanted) - {"a"})
    hall.kill(nodes[lost])
    hall.run(60.0)
    hall.start(lost)
    hall.run(60.0)
    assert len(hall.stores(wanted)) == 4
    hall.run(1000.0)
    assert len(hall.stores(wanted)) == 3
    assert "a" in hall.stores(wanted)
    assert hall.fetched == 3


def test_copies_are_released_when_their_owner_lets_go_even_if_it_was_away() -> None:
    hall = begun("b", "c", "d")
    node = hall.start("a")
    wanted = item("x", "a")
    hall.put(wanted)
    hall.run(15.0)
    hall.kill(node)
    hall.run(5000.0)
    assert len(hall.stores(wanted)) == 3
    hall.unpin(wanted)
    hall.start("a")
    hall.run(1000.0)
    assert not hall.stores(wanted)


def test_copies_go_on_for_a_second_owner() -> None:
    hall = begun("a", "b", "c", "d")
    first, second = item("x", "a"), item("x", "b")
    hall.put(first)
    hall.run(15.0)
    hall.put(second)
    hall.run(60.0)
    hall.unpin(first)
    hall.run(2000.0)
    assert len(hall.stores(second)) == 3
    hall.unpin(second)
    hall.run(2000.0)
    assert not hall.stores(second)


def test_copies_grow_in_number_when_their_owner_asks_for_more() -> None:
    hall = begun("a", "b", "c", "d", "e", "f")
    hall.put(item("x", "a", 3))
    hall.run(60.0)
    more = item("x", "a", 5)
    hall.put(more)
    hall.run(2000.0)
    assert len(hall.stores(more)) == 5
    assert hall.fetched == 4


def test_copies_are_not_asked_of_stores_without_room_or_that_fail() -> None:
    hall = begun("a", "b", "c")
    hall.start("small", room=50)
    hall.start("broken")
    hall.disks["broken"].fails = True
    some = [item(str(number), "a") for number in range(50)]
    for each in some:
        hall.put(each)
    hall.run(100.0)
    assert all(hall.stores(each) == {"a", "b", "c"} for each in some)


def test_copies_of_restricted_content_go_to_those_who_may_read_it() -> None:
    hall = begun("a", "b", "c", "d", "e")
    hall.allowed = lambda inbox, wanted: inbox[0] in wanted.readers
    wanted = item("x", "a", readers=("d", "e"))
    hall.put(wanted)
    hall.run(60.0)
    assert hall.stores(wanted) == {"a", "d", "e"}


def test_copies_are_counted_by_store_and_one_node_of_a_store_asks() -> None:
    hall = Hall(3)
    nodes = [hall.start("a", f"a{number}") for number in range(4)]
    hall.start("b")
    wanted = item("x", "a", 2)
    hall.put(wanted)
    hall.run(60.0)
    assert hall.stores(wanted) == {"a", "b"}
    hall.sent.clear()
    hall.run(600.0)
    assert hall.sent["ask"] <= 2 * 25 * 4  # two stores, a round each half minute, to four others
    for node in sorted(nodes)[:3]:
        hall.kill(node)
    hall.start("c")
    hall.put(other := item("y", "a"))
    hall.run(200.0)
    assert len(hall.stores(other)) == 3


@pytest.mark.slow
def test_copies_of_thousands_of_items_cost_little_while_nothing_changes() -> None:
    hall = Hall(4, fetch_s=0.01)
    for number in range(10):
        hall.start(f"s{number}")
    some = [item(str(number), "s0") for number in range(3_000)]
    for each in some:
        hall.put(each)
    hall.run(120.0)
    assert all(len(hall.stores(each)) == 3 for each in some)
    assert hall.fetched == 6_000
    loads = [len(disk.kept) for disk in hall.disks.values()]
    assert max(loads[1:]) < 1.2 * min(loads[1:])
    assert hall.sent_bytes < 30e6
    hall.sent_bytes = 0
    hall.run(600.0)
    assert hall.sent_bytes / 600 < 5_000  # bytes a second of all ten nodes together
    assert hall.fetched == 6_000


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_copies_survive_any_order_of_deaths_and_returns(seed: int) -> None:
    rng = Random(seed)
    hall = Hall(seed, fetch_s=rng.uniform(0.01, 5.0))
    stores = [f"s{number}" for number in range(8)]
    nodes = {store: hall.start(store) for store in stores}
    some = [item(str(number), rng.choice(stores)) for number in range(30)]
    for each in some:
        hall.put(each)
    hall.run(30.0)
    for _ in range(15):
        if len(nodes) > 5 and rng.random() < 0.6:
            hall.kill(nodes.pop(rng.choice(sorted(nodes))))
        elif away := sorted(set(stores) - nodes.keys()):
            back = rng.choice(away)
            nodes[back] = hall.start(back)
        hall.run(60.0)
        assert all(len(hall.stores(each)) >= 3 for each in some), f"seed {seed} at {hall.now:g} s"
    hall.run(2000.0)
    extra = [each for each in some if len(hall.stores(each)) > 3]
    assert not extra, f"seed {seed}"
