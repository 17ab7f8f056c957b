"""Direct and indirect probes of other nodes (SWIM, section 3.1), with the nacks of Lifeguard."""

from __future__ import annotations

from collections import deque
from math import inf

from ._config import MembershipConfig
from ._member_states import MemberStates
from ._member_table import MemberRecord
from ._model import PacketKind, State

MAX_RELAYS = 1_024
"""The maximum number of concurrent pings on behalf of other nodes. Further requests are ignored."""


class Probe:
    """A running probe.

    Its `stage` is ``waiting`` during the direct ping, ``asked`` during the indirect pings, and ``answered`` after an
    ack.
    """

    __slots__ = ("asked", "began", "ends", "nacks", "sequence", "stage", "target")

    def __init__(self, target: MemberRecord, sequence: int, began: float, ends: float) -> None:
        self.target = target
        self.sequence = sequence
        self.began = began
        self.ends = ends
        self.stage = "waiting"
        self.asked: list[str] = []
        self.nacks: set[str] = set()


class Prober:
    """Probes one other node per period, first directly and then through intermediaries.

    Attributes:
        at: The time at which `step` must be called next.
    """

    def __init__(self, beliefs: MemberStates, config: MembershipConfig, now: float) -> None:
        self.at = inf
        self._beliefs = beliefs
        self._config = config
        self._sequence = 0
        self._probe: Probe | None = None
        self._revive_at = now + config.revive_s if config.revive_s else inf
        self._echo: tuple[int, float] = (0, -inf)

    def next_sequence(self) -> int:
        """Return a new sequence number for a ping."""
        self._sequence += 1
        return self._sequence

    def restart(self, at: float) -> None:
        """Discard the running probe without a verdict, and start the next probe at time `at`."""
        self._probe = None
        self.at = at

    @property
    def allowed_s(self) -> float:
        """The duration of two periods. If nothing is answered for longer, this node's own connection is in doubt."""
        return 2.0 * self._config.period_s * self._beliefs.awareness.factor

    # -- steps -----------------------------------------------------------------------------------------------------

    def step(self, now: float) -> None:
        """Run the step that is due: start a probe, ask intermediaries, or give up."""
        probe = self._probe
        if probe is not None and probe.stage == "waiting":
            self._ask_others(probe, now)
            return
        if probe is not None and probe.stage == "asked":
            self._give_up(probe, now)
        self._begin(now)

    def _begin(self, now: float) -> None:
        config = self._config
        self._beliefs.members.reclaim(now)
        if now >= self._revive_at:
            self._revive_at = now + config.revive_s
            self._ping_a_failed_one()
        target = self._choose()
        factor = self._beliefs.awareness.factor
        if target is None:
            self._beliefs.freeze.nobody_asked(now)
            self.restart(now + config.period_s)
            return
        self._probe = Probe(target, self.next_sequence(), now, now + config.period_s * factor)
        self.at = now + config.timeout_s * factor
        self.ping(target, self._probe.sequence)

    def _choose(self) -> MemberRecord | None:
        members, urgent = self._beliefs.members, self._beliefs.urgent
        while urgent:
            name = urgent.popleft()
            if name in members.living:
                return members.by_name[name]
        chosen = members.living.turn() if self._config.probe_order == "round-robin" else members.living.pick()
        return None if chosen is None else members.by_name[chosen]

    def ping(self, target: MemberRecord, sequence: int) -> None:
        """Ping a node, and inform it if it is suspected (the buddy system of Lifeguard)."""
        words = self._beliefs.take_news()
        if self._config.buddy and target.word.state is not State.ALIVE and target.word not in words:
            words = (target.word, *words)
        self._beliefs.send(target.name, PacketKind.PING, sequence, target.name, words)

    def _ping_a_failed_one(self) -> None:
        """Ping a random failed node. If it was only behind a partition that has healed, it refutes the failure."""
        members = self._beliefs.members
        name = members.failed.pick()
        if name is not None:
            word = members.by_name[name].word
            self._beliefs.send(name, PacketKind.PING, self.next_sequence(), name, (word,))

    def _ask_others(self, probe: Probe, now: float) -> None:
        probe.stage = "asked"
        self.at = probe.ends
        if self._config.freeze:
            self.send_echo(now)
        members, suspicion = self._beliefs.members, probe.target.suspicion
        if self._config.confirm and suspicion is not None and suspicion.settled:
            return  # The suspicion has enough confirmations, so indirect pings would be wasted.
        probe.asked = members.living.sample(self._config.indirect, but={probe.target.name, *members.suspected})
        for other in probe.asked:
            self._beliefs.send(other, PacketKind.PING_REQUEST, probe.sequence, probe.target.name)

    def _give_up(self, probe: Probe, now: float) -> None:
        beliefs, config = self._beliefs, self._config
        if probe.target.word.state is not State.ALIVE:
            pass  # Other nodes have failed to reach the target too, so this node is not at fault.
        elif config.nacks and probe.asked:  # No nack is expected from an intermediary that is now suspected itself.
            beliefs.awareness.apply(len(set(probe.asked) - probe.nacks - beliefs.members.suspected))
        else:
            beliefs.awareness.apply(1)
        if config.freeze and (beliefs.freeze.proved < probe.began or beliefs.freeze.frozen(now)):
            return
        if not probe.target.dead:
            beliefs.accuse(probe.target, now)

    # -- answers ---------------------------------------------------------------------------------------------------

    def hear_ack(self, source: str, epoch: int, sequence: int, target: str, now: float) -> None:
        """Handle an ack from the target or from an intermediary."""
        probe = self._probe
        if probe is None or probe.sequence != sequence or target != probe.target.name or probe.stage == "answered":
            return
        if source == target and epoch != probe.target.word.epoch:
            return  # The ack comes from another lifetime of that node.
        self._answered(probe.began, now)
        self._beliefs.awareness.apply(-1)
        probe.stage = "answered"
        self.at = probe.ends

    def hear_nack(self, source: str, sequence: int) -> None:
        """Record that an intermediary is alive, but received no ack."""
        probe = self._probe
        if probe is not None and probe.sequence == sequence and source in probe.asked:
            probe.nacks.add(source)

    def send_echo(self, now: float) -> None:
        """Sends an echo to this node itself, by way of the broker, unless it has just done so."""
        sequence, sent = self._echo
        if now - sent >= self._config.timeout_s:
            self._echo = (sequence + 1, now)
            self._beliefs.send(self._beliefs.name, PacketKind.ECHO, sequence + 1)

    def hear_echo(self, sequence: int, now: float) -> None:
        """Record that the echo has arrived, which proves that this node's connection works."""
        if sequence == self._echo[0]:
            self._answered(self._echo[1], now)

    def _answered(self, sent: float, now: float) -> None:
        self._beliefs.postpone(self._beliefs.freeze.proof(sent, now, self.allowed_s))


class IndirectProbes:
    """Pings targets on behalf of other nodes, and relays the acks or sends nacks."""

    def __init__(self, beliefs: MemberStates, probing: Prober, config: MembershipConfig) -> None:
        self._beliefs = beliefs
        self._probing = probing
        self._config = config
        # The requester, its sequence number and the target, by our sequence number.
        self._waiting: dict[int, tuple[str, int, str]] = {}
        self._nacks: deque[tuple[float, int]] = deque()
        self._ends: deque[tuple[float, int]] = deque()

    @property
    def at(self) -> float:
        """When the next step is due, or infinity."""
        if self._nacks:
            return self._nacks[0][0]
        return self._ends[0][0] if self._ends else inf

    def clear(self) -> None:
        """Forget all pending requests."""
        self._waiting.clear()
        self._nacks.clear()
        self._ends.clear()

    def ask(self, source: str, sequence: int, target: str, now: float) -> None:
        """Ping a target on behalf of a node that received no ack from it."""
        member = self._beliefs.members.by_name.get(target)
        if member is None or len(self._waiting) >= MAX_RELAYS:
            return
        number = self._probing.next_sequence()
        self._waiting[number] = (source, sequence, target)
        config = self._config
        if config.nacks:
            self._nacks.append((now + config.nack_share * (config.period_s - config.timeout_s), number))
        self._ends.append((now + 2.0 * config.period_s, number))
        self._probing.ping(member, number)

    def hear_ack(self, source: str, sequence: int) -> None:
        """Relay the target's ack to the requester."""
        waiting = self._waiting.get(sequence)
        if waiting is not None and waiting[2] == source:
            del self._waiting[sequence]
            self._beliefs.send(waiting[0], PacketKind.ACK, waiting[1], source, self._beliefs.take_news())

    def step(self, now: float) -> None:
        """Send the nacks that are due, and forget old requests."""
        while self._nacks and self._nacks[0][0] <= now:
            waiting = self._waiting.get(self._nacks.popleft()[1])
            if waiting is not None:
                asker, sequence, target = waiting
                self._beliefs.send(asker, PacketKind.NACK, sequence, target)
        while self._ends and self._ends[0][0] <= now:
            self._waiting.pop(self._ends.popleft()[1], None)
