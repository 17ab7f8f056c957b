"""The transfer of writer ids between state machines, over a network that can deliver any packet at any later time."""

from __future__ import annotations

from collections import Counter
from itertools import count
from random import Random

import pytest

from agentbus.blackboard import BlackboardConfig
from agentbus.blackboard._codec import decode, encode
from agentbus.blackboard._crdt import MAX_WHOLE, Board, Tally
from agentbus.blackboard._model import Add, Effect, Peers, Send
from agentbus.blackboard._writer_ids import SEARCH_ROUNDS, IdReusingGossip


class Network:
    """Holds the packets in flight, and remembers all that were ever sent."""

    def __init__(self, names: str, seed: int = 0, config: BlackboardConfig | None = None) -> None:
        self.config = config or BlackboardConfig()
        self.rng = Random(seed)
        self.names = list(names)
        self.now = 0.0
        self.lives = count(1)
        self.machines: dict[str, IdReusingGossip] = {}
        self.in_flight: list[Send] = []
        self.history: list[Send] = []
        for name in names:
            self.start(name)

    def start(self, name: str) -> None:
        self.machines[name] = IdReusingGossip(name, next(self.lives), self.config, self.rng, self.now)
        self.machines[name].handle(Peers(self.names), self.now, self.now)

    def restart(self, name: str, successor: str) -> None:
        peer = self.machines[successor]
        self.send(self.machines[name].flush())
        self.send(self.machines[name].hand_over(successor, peer.instance, peer.board.root))
        self.start(name)

    def add(self, name: str, counter: str = "n", amount: int = 1) -> None:
        self.machines[name].handle(Add(counter, amount), self.now, self.now)

    def send(self, effects: list[Effect]) -> None:
        sends = [each for each in effects if isinstance(each, Send)]
        self.in_flight += sends
        self.history += sends

    def deliver(self, send: Send) -> None:
        packet = decode(encode(send.packet))
        assert packet is not None
        self.send(self.machines[send.to].handle(packet, self.now, self.now))

    def run(self, rounds: int, *, loss: float = 0.0) -> None:
        for _ in range(rounds):
            self.now += 0.5
            for machine in self.machines.values():
                self.send(machine.tick(self.now, self.now))
            while self.in_flight:
                send = self.in_flight.pop(self.rng.randrange(len(self.in_flight)) if loss else 0)
                if self.rng.random() >= loss:
                    self.deliver(send)


@pytest.mark.parametrize("seed", range(30))
def test_counts_are_exact_despite_crashes_and_lost_duplicated_and_late_packets(seed: int) -> None:
    network = Network("abc", seed)
    rng = network.rng
    expected = Counter[str]()
    ended: list[IdReusingGossip] = []
    for _ in range(150):
        name, successor = rng.sample(network.names, 2)
        counter = rng.choice("xy")
        amount = rng.randint(-50, 100)
        network.add(name, counter, amount)
        expected[counter] += amount
        if rng.random() < 0.3:
            ended.append(network.machines[name])
            if rng.random() < 0.15:
                network.start(name)
            else:
                network.restart(name, successor)
        transfers = [each for each in network.history if each.packet.handover and each.packet.handover.writer]
        for old in (network.history, transfers[-4:]):
            network.in_flight += rng.sample(old, min(2, len(old)))
        network.run(1, loss=rng.choice([0.01, 0.4]))
        owned = [actor for each in network.machines.values() for actor in (each.actor, *each._spares)]
        assert len(owned) == len(set(owned)), "an id has two owners"

    # The union includes the unsent additions of crashed boards, so it must have each addition exactly once.
    union = Board()
    for machine in (*ended, *network.machines.values()):
        union.merge_all(machine.board)
    for send in network.history:
        for item in send.packet.items:
            union.merge(item)
    assert union.counts() == dict(expected)
    assert any(machine.actor != machine.instance for machine in ended)


def test_an_id_is_not_continued_without_its_final_tallies() -> None:
    network = Network("ab")
    network.add("a")
    network.run(2)
    network.add("a", amount=10)
    network.restart("a", "b")
    late = [each for each in network.in_flight if each.packet.items]
    network.in_flight = [each for each in network.in_flight if not each.packet.items]
    network.add("b", amount=100)
    network.run(SEARCH_ROUNDS + 1)
    network.in_flight += late
    network.run(2)
    assert network.machines["a"].board.count("n") == 111


def test_boards_that_search_at_the_same_time_each_get_an_id() -> None:
    network = Network("abcdefghijkl")
    for _ in range(2):
        for name, successor in zip("abcdef", "ghijkl", strict=True):
            network.restart(name, successor)
            network.add(name)
        network.run(8)
    assert {(len(each.board), each.board.count("n")) for each in network.machines.values()} == {(6, 12)}


def test_an_id_whose_tally_would_overflow_is_not_continued() -> None:
    network = Network("ab")
    network.add("a", amount=MAX_WHOLE)
    network.restart("a", "b")
    network.add("a")
    network.run(SEARCH_ROUNDS + 2)
    assert {each.plus for each in network.machines["b"].board if isinstance(each, Tally)} == {1, MAX_WHOLE}


def test_a_board_that_lists_no_peers_still_shares_its_additions() -> None:
    network = Network("ab")
    network.machines["a"].handle(Peers([]), 0.0, 0.0)
    network.add("a")
    network.run(SEARCH_ROUNDS + 3)
    assert network.machines["b"].board.count("n") == 1


@pytest.mark.parametrize("max_entries", [12, 14])
def test_a_newcomer_on_a_crowded_board_continues_a_spare(max_entries: int) -> None:
    network = Network("abc", config=BlackboardConfig(max_entries=max_entries))
    for restarted, successor in ("ab", "bc", "ca"):
        for name in "abc":
            for counter in "wxyz":
                network.add(name, counter)
        network.run(8)
        network.restart(restarted, successor)
        network.run(8)
    assert {(len(each.board), each.board.count("z")) for each in network.machines.values()} == {(12, 9)}
