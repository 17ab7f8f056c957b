"""One node's healing control loop: monitor, analyse, plan and execute over shared knowledge (MAPE-K).

There is no central server. Every node runs this state machine on the same knowledge, and applies quarantine, probation
and shedding locally. Only one node performs a restart or a re-hosting (see `_action_failover`).

A fault goes through these steps:

* `_trouble` drops repetitions, and asks the policy for a plan.
* `_execute` applies the plan's actions in order. If an action hits a limit, the rest of the plan waits in `_deferred`,
  and is retried every `RETRY_S` seconds.
* The node reports its decisions. Other nodes adopt a decision if enough nodes agree (`_consider_decision`).
* A re-hosting is performed only after a roll call has found a majority (`_counted`, and see `_fleet_majority`).
  Otherwise it waits in `_held`, until the majority or the failed node is back.
* An agent that comes back starts on probation (`_arrived`). If it has no further fault, it is trusted again
  (`_trusted`).

A node cannot tell a failure at another site from a broken uplink. Restarts and re-hostings therefore stay within a
site, and a node at another site is not blamed for being unreachable.

A quarantine lasts for the epoch of the agent's node. At most ``may_be_out(n)`` of n nodes are out of service at once. A
dry run changes only the log.

Healing uses no leader election and no lease, because it must work while the broker's storage has failed. If two nodes
request a restart at once, the faulty node still restarts only once, because each request names one epoch. Nodes may
receive faults in different orders. If the limit allows only one more quarantine, two nodes can therefore briefly
quarantine different agents.

Source: Kephart and Chess, "The vision of autonomic computing", IEEE Computer 2003.
"""

from __future__ import annotations

from collections.abc import Callable, Set
from dataclasses import dataclass, replace

from .._support._subjects import node_of
from ..faults import ERRING, FAILED, OVERLOADED, SILENT, SLOW
from ..peers import Standing
from ._action_failover import ActionFailover, least_loaded, rendezvous
from ._action_rate_limits import ActionRateLimiter
from ._config import HealingConfig
from ._fault_knowledge import Knowledge, Known
from ._fleet_majority import FleetMajority
from ._model import (
    Action,
    Announced,
    Arrived,
    Belief,
    CallRoll,
    Counted,
    Effect,
    Event,
    Gone,
    Left,
    Life,
    Log,
    Perform,
    Performed,
    Probation,
    Quarantine,
    Record,
    Rehost,
    Rejoin,
    Restart,
    RestartAgent,
    Shed,
    Tell,
    Tick,
    Told,
    Trouble,
    nothing,
    outcome_of,
    record_of,
    why,
)
from ._policy import Policy
from ._standing_quorum import ReportQuorum

REQUESTED = "requested"
"""The outcome of a restart or a re-hosting that was requested."""
TRUSTED = "trusted"
"""The outcome of a probation that has ended."""
MAX_REMEMBERED = 4096
RETRY_S = 1.0
"""Seconds until a plan that hit a limit is retried."""
_REMEDY = "Repair the network, or restart the missing nodes. If they are permanently lost, move their work manually."
_UNREACHABLE = (FAILED, SILENT)
"""The faults that a broken uplink causes. They do not count against a node at another site."""
_UPLINK_FAULTS = (*_UNREACHABLE, SLOW, ERRING, OVERLOADED)
"""The faults that a broken uplink may cause, for example through timeouts. They never quarantine such a node."""

Step = tuple[str, Action]


@dataclass(slots=True)
class _Deferred:
    trouble: Trouble
    steps: list[Step]
    received_s: float
    next_s: float


def _record_time(times: dict[str, float], trouble: Trouble, now: float) -> None:
    """Store the time of a fault as the newest entry, and drop the oldest entry beyond `MAX_REMEMBERED`."""
    times.pop(trouble.id, None)
    times[trouble.id] = now
    if len(times) > MAX_REMEMBERED:
        del times[next(iter(times))]


class HealingMachine:
    """Decides what one node does about faults.

    Args:
        me: this node's name.
        policy: the rules.
        knowledge: the node's knowledge, shared with the service.
        load: returns the load of a node, or None if it is unknown.
    """

    def __init__(
        self,
        me: str,
        policy: Policy,
        knowledge: Knowledge,
        load: Callable[[str], float | None] = lambda node: None,
    ) -> None:
        self.me = me
        self.policy = policy
        self.knowledge = knowledge
        self.config: HealingConfig = knowledge.config
        self._load = load
        self._limits = ActionRateLimiter(self.config)
        self._turns = ActionFailover(me, self.config)
        self._voices = ReportQuorum(self.config)
        self._faults_received_s: dict[str, float] = {}
        self._faults_adopted_s: dict[str, float] = {}
        self._deferred: dict[str, _Deferred] = {}
        self._restarting: dict[str, tuple[int, float]] = {}
        self.fleet = FleetMajority(knowledge)
        self._held: dict[str, Perform] = {}
        self._roll_s: float | None = None  # the time of the next roll call that no re-hosting asks for

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Process an event, and return the effects."""
        match event:
            case Trouble():
                effects = self._over(event) if event.recovered else self._trouble(event, now)
            case Arrived():
                effects = self._arrived(event, now)
            case Gone():
                effects = self._gone(event, now)
            case Left():
                if self.knowledge.epochs.get(event.node) == event.epoch:
                    self.fleet.remove({event.node})
                effects = []
            case Counted():
                effects = self._counted(event, now)
            case Told():
                effects = self._consider_decision(event, now)
            case Announced():
                self._turns.announced(event.fault, event.action, event.by, now)
                if event.action == Rehost.name:
                    self._held.pop(event.fault, None)
                    if event.fault.startswith(f"{FAILED}/"):
                        self.fleet.remove({event.node})
                effects = []
            case Performed():
                effects = self._performed(event, now)
            case Tick():
                effects = self._elapsed(now)
        effects.extend(CallRoll(move=one) if isinstance(one.action, Rehost) else one for one in self._turns.due(now))
        return effects

    def next_deadline(self) -> float | None:
        """Return the time at which the next `Tick` is needed, or None."""
        times = [one.next_s for one in self._deferred.values()]
        times.extend(belief.until_s for belief in self.knowledge.beliefs() if belief.until_s is not None)
        times.extend(until for _, until in self._restarting.values())
        times.extend(due for due in (self._turns.next_deadline(), self._roll_s) if due is not None)
        return min(times, default=None)

    def preview(self, trouble: Trouble, now: float) -> list[Record]:
        """Return the actions that a fault would cause, and the nodes that would perform them. Nothing changes."""
        records: list[Record] = []
        out = self._out()
        for rule, action in self._plan(trouble, now):
            refusal = self._refusal(trouble, action, out, now)
            if refusal:
                records.append(record_of(trouble, action, rule, f"would wait: {refusal}"))
                break
            if action.takes_out:
                out |= {node_of(trouble.life.node)}
            target = self._target(trouble, action)
            order = self._order(trouble, action)
            who = (order[0] if order else "nobody") if action.once else "every node"
            who = trouble.life.node if isinstance(action, RestartAgent) else who
            records.append(record_of(trouble, action, rule, f"would be done by {who}", target=target))
        return records or [nothing(trouble, self._why_nothing(trouble))]

    def may_restart(self, trouble: Trouble, now: float) -> bool:
        """Return whether the limits allow a restart of the faulty agent's node. One node at a time always may."""
        return not self._out() or not self._refusal(trouble, Restart(), self._out(), now)

    def note_restart(self, node: str, epoch: int, now: float) -> None:
        """Count a node as out of service until it returns."""
        self._restarting[node] = epoch, now + self.config.restart_s * self.config.attempts

    def agrees(self, life: Life, now: float) -> bool:
        """Return whether this node itself knows of a fault of that agent or its node."""
        lives = (life, replace(life, agent=""))
        return any(self.knowledge.belief(one) or self.knowledge.count(one, now) for one in lives)

    # -- monitor and analyse ---------------------------------------------------------------------------------------

    def _trouble(self, trouble: Trouble, now: float) -> list[Effect]:
        life = trouble.life
        requested = trouble.kind == FAILED and self._restarting.get(life.node, (0, 0.0))[0] == life.epoch
        # An agent that is gone can't be restarted or put on probation. Only its earlier work can be refused.
        if self.knowledge.is_over(life):
            return self._condemn(trouble, now)
        if self._is_known(trouble, now):
            return []
        _record_time(self._faults_received_s, trouble, now)
        if self._is_recent(self._faults_adopted_s, trouble, now):  # Other nodes' reports overtook this verdict.
            self.knowledge.forget(trouble.kind, life)
        try:
            steps = self._plan(trouble, now)
        except Exception as error:  # An error in a user's rule must not stop healing.
            steps = None
            broken = f"rule failed: {type(error).__name__}: {error}"
        else:
            broken = self._why_nothing(trouble)
        cut_off = trouble.kind in _UNREACHABLE and not self.knowledge.is_local(life.node)
        if not requested and not cut_off:  # A requested shutdown does not count as a fault either.
            self.knowledge.remember(trouble.kind, life, now)
        if not steps:
            return [Log(record=nothing(trouble, broken))]
        return self._execute(trouble, steps, now, now)

    def _is_recent(self, times: dict[str, float], trouble: Trouble, now: float) -> bool:
        return trouble.id in times and now - times[trouble.id] < self.config.repeat_s

    def _is_known(self, trouble: Trouble, now: float) -> bool:
        """Return whether a fault needs no new plan.

        That is the case for a repetition, and for an agent that this node has quarantined for a fault that it received
        itself. If the node only adopted the quarantine from other nodes, it has not yet planned the remaining actions.
        """
        life = trouble.life
        if self._is_recent(self._faults_received_s, trouble, now):
            return True
        belief = self.knowledge.belief(life)
        if trouble.kind == FAILED or belief is None or belief.standing is not Standing.QUARANTINED:
            return False
        return any(fault_id.endswith(f"/{life}") for fault_id in self._faults_received_s)

    def _condemn(self, trouble: Trouble, now: float) -> list[Effect]:
        """Handle a fault of an agent that is gone. Its earlier work still exists, so a quarantine rejects that work."""
        try:
            refused = any(isinstance(action, Quarantine) for _, action in self._plan(trouble, now))
        except Exception:  # A user's rule failed.
            refused = False
        if trouble.kind == FAILED or not refused or self.config.dry_run:
            return []
        return self._act(trouble, "over", Quarantine(), now, now)

    def _over(self, trouble: Trouble) -> list[Effect]:
        """Restore the agent's full share of work after it has recovered. Probation and quarantine continue."""
        belief = self.knowledge.belief(trouble.life)
        if belief is None or not belief.shed or belief.kind != trouble.kind or self.config.dry_run:
            return []
        if not self.knowledge.believe(replace(belief, shed=0.0)):
            return []
        return [Log(record=record_of(trouble, Shed(), "recovered", "ended"))]

    # -- plan and execute ------------------------------------------------------------------------------------------

    def _plan(self, trouble: Trouble, now: float) -> list[Step]:
        steps = self.policy.plan(trouble, Known(self.knowledge, trouble, now, self.me))
        if self.knowledge.is_local(trouble.life.node):
            return steps
        barred = (Restart, Rehost, Quarantine) if trouble.kind in _UPLINK_FAULTS else (Restart, Rehost)
        return [(rule, action) for rule, action in steps if not isinstance(action, barred)]

    def _why_nothing(self, trouble: Trouble) -> str:
        if self.knowledge.is_local(trouble.life.node):
            return "no rule asks for anything"
        return "the node is at another site, whose own healers are responsible"

    def _execute(self, trouble: Trouble, steps: list[Step], received_s: float, now: float) -> list[Effect]:
        effects: list[Effect] = []
        for at, (rule, action) in enumerate(steps):
            refusal = self._refusal(trouble, action, self._out(), now)
            if refusal:
                news = trouble.id not in self._deferred
                self._deferred[trouble.id] = _Deferred(trouble, steps[at:], received_s, now + RETRY_S)
                if len(self._deferred) > MAX_REMEMBERED:
                    del self._deferred[next(iter(self._deferred))]
                return (
                    [*effects, Log(record=record_of(trouble, action, rule, f"waits: {refusal}"))] if news else effects
                )
            effects.extend(self._act(trouble, rule, action, received_s, now))
        self._deferred.pop(trouble.id, None)
        return effects

    def _refusal(self, trouble: Trouble, action: Action, out: set[str], now: float) -> str:
        """Return why the action is not allowed now, or an empty string if it is allowed."""
        if action.takes_out and node_of(trouble.life.node) not in out:
            fleet = len(self.knowledge.voters() | out)
            may = self.config.may_be_out(fleet)
            if len(out) >= may:
                return f"{len(out)} of {fleet} nodes are out, and {may} may be"
        return self._limits.refusal(trouble, now) if action.takes_out or action.once else ""

    def _act(self, trouble: Trouble, rule: str, action: Action, received_s: float, now: float) -> list[Effect]:
        if self.config.dry_run:
            return [Log(record=record_of(trouble, action, rule, "dry run: nothing was changed"))]
        if action.takes_out or action.once:
            self._limits.take(trouble, now)
        if isinstance(action, RestartAgent):
            is_mine = trouble.life.node == self.me
            return [Perform(trouble=trouble, action=action, rule=rule, heard_s=received_s)] if is_mine else []
        if isinstance(action, Restart | Rehost):
            perform = Perform(
                trouble=trouble, action=action, rule=rule, heard_s=received_s, target=self._target(trouble, action)
            )
            if isinstance(action, Restart):
                self.note_restart(trouble.life.node, trouble.life.epoch, now)
            self._turns.open(perform, self._order(trouble, action), now)
            return []
        belief = self._after(trouble, action, now)
        if not self.knowledge.believe(belief):
            return []
        record = record_of(trouble, action, rule, outcome_of(belief, now), latency_s=now - received_s)
        return [Log(record=record), Tell(belief=belief)]

    def _after(self, trouble: Trouble, action: Action, now: float) -> Belief:
        """Return the accused agent's standing after an action that every node applies locally."""
        old = self.knowledge.belief(trouble.life) or Belief(
            life=trouble.life, standing=Standing.TRUSTED, kind=trouble.kind
        )
        count = self.knowledge.count(trouble.life, now)
        until = now + self.config.probation_for(count)
        new = replace(old, kind=trouble.kind, reason=why(trouble, action), since_s=now)
        match action:
            case Quarantine():
                return replace(new, standing=Standing.QUARANTINED, until_s=None, shed=0.0)
            case Probation():
                ends = until if action.for_s is None else now + action.for_s
                return replace(new, standing=Standing.PROBATION, until_s=max(ends, old.until_s or ends))
            case Shed():
                share = min(1.0, max(0.0, action.share))
                return replace(new, shed=share, until_s=max(until, old.until_s or until))
            case Rejoin():
                return replace(new, standing=Standing.TRUSTED, until_s=None, shed=0.0)
            case _:
                return old

    def _out(self) -> set[str]:
        """Return the nodes that are out of service. The worker processes of a node count as one node."""
        return set(map(node_of, self._processes_out()))

    def _processes_out(self) -> set[str]:
        """Return the nodes and worker processes that are quarantined or were asked to restart."""
        return self.knowledge.quarantined_nodes() | set(self._restarting)

    def _order(self, trouble: Trouble, action: Action) -> list[str]:
        able = self.knowledge.local_nodes() - self.knowledge.quarantined_nodes() - {trouble.life.node}
        return rendezvous(f"{trouble.id}/{action.name}", able)

    def _target(self, trouble: Trouble, action: Action, silent: Set[str] = frozenset()) -> str:
        if not isinstance(action, Rehost):
            return ""
        able = self.knowledge.local_nodes() - self._processes_out() - {trouble.life.node} - silent
        key = f"{trouble.life.agent}@{trouble.life.node}"
        order = least_loaded(key, able, self._load) if action.by == "load" else rendezvous(key, able)
        return order[0] if order else ""

    # -- later events ----------------------------------------------------------------------------------------------

    def _counted(self, count: Counted, now: float) -> list[Effect]:
        """Perform, hold back or resume re-hostings after a roll call."""
        refusal, move = self.fleet.refusal(count), count.move
        self.fleet.record(majority=not refusal)
        if not refusal:
            self.fleet.remove(self.fleet.members - count.answered - self.knowledge.alive.keys())
        if move is None:
            if not refusal:
                self._resume(now)
            return []
        if not self._turns.is_open(move):  # Another node was faster, or the failed node is back.
            return []
        warning = f"no work is moved, because {refusal}. {_REMEDY}" if refusal and not self._held else ""
        if not refusal and self._held:
            refusal = "the majority has only just returned"
        node = move.trouble.life.node
        if move.trouble.kind == FAILED and node in count.answered and node not in self.knowledge.alive:
            refusal = refusal or "the node answers again"
        if not refusal:
            if move.target and move.target not in count.answered | count.without_healer:  # It has failed too.
                silent = self.knowledge.local_nodes() - count.answered - count.without_healer
                move = replace(move, target=self._target(move.trouble, move.action, silent))
            return [move]
        self._turns.cancel(move)
        self._held[move.trouble.id] = move
        if len(self._held) > MAX_REMEMBERED:
            del self._held[next(iter(self._held))]
        self._roll_s = now + self.config.pull_s if self._roll_s is None else self._roll_s
        return [Log(record=record_of(move.trouble, move.action, move.rule, f"waits: {refusal}"), warning=warning)]

    def _resume(self, now: float) -> None:
        """Schedule the held re-hostings again. They wait `restart_s`, because nodes return one after the other."""
        held, self._held = self._held, {}
        for move in held.values():
            again = replace(move, target=self._target(move.trouble, move.action))
            self._turns.open(again, self._order(move.trouble, move.action), now + self.config.restart_s)

    def _returned(self, node: str, now: float) -> list[Effect]:
        """Count a node again, and drop the re-hostings that its return makes needless."""
        self.fleet.add(node)
        self._turns.returned(node)
        effects: list[Effect] = []
        for move in list(self._held.values()):
            trouble = move.trouble
            if trouble.life.node == node and (trouble.kind == FAILED or self.knowledge.is_over(trouble.life)):
                del self._held[trouble.id]
                outcome, waited_s = "dropped: its node is back", now - move.heard_s
                effects.append(Log(record=record_of(trouble, move.action, move.rule, outcome, latency_s=waited_s)))
        return effects

    def _performed(self, event: Performed, now: float) -> list[Effect]:
        perform = event.perform
        self._turns.performed(perform, event.outcome == REQUESTED, now)
        record = record_of(
            perform.trouble,
            perform.action,
            perform.rule,
            event.outcome,
            target=perform.target,
            latency_s=now - perform.heard_s,
        )
        return [Log(record=record)]

    def _gone(self, event: Gone, now: float) -> list[Effect]:
        if not self.knowledge.gone(event.node, event.epoch, now):
            return []
        if self._roll_s is None:  # If no re-hosting is announced, a roll call must remove the node from the fleet.
            self._roll_s = now + self.config.restart_s
        return self._ended(event.node, event.epoch, "its node is gone or has restarted", now)

    def _ended(self, node: str, epoch: int, outcome: str, now: float) -> list[Effect]:
        """Log that the restarts which this node requested for that epoch have taken effect."""
        return [
            Log(record=record_of(one.trouble, one.action, one.rule, outcome, latency_s=now - one.heard_s))
            for one in self._turns.over(node, epoch)
        ]

    def _arrived(self, event: Arrived, now: float) -> list[Effect]:
        """Handle a node that is alive, possibly after a restart. Its recently faulty agents start on probation."""
        before = self.knowledge.epochs.get(event.node)
        if not self.knowledge.arrived(event.node, event.epoch):
            return []
        gone = self.knowledge.back(event.node)
        if before == event.epoch and gone > self.config.may_be_out(len(self.knowledge.epochs)):
            # Too many nodes vanished at once, and the epoch is unchanged. This was a partition, and not a fault.
            self.knowledge.forget(FAILED, Life("", event.node, event.epoch))
        effects = self._ended(event.node, event.epoch - 1, "it has restarted", now) + self._returned(event.node, now)
        if self._restarting.get(event.node, (event.epoch, 0.0))[0] < event.epoch:
            del self._restarting[event.node]
        elif before == event.epoch:
            effects.extend(self._still_refused(event, now))
        if self.config.dry_run:
            return effects
        for agent, kind, count in self.knowledge.suspects_of(event.node, now):
            life = Life(agent, event.node, event.epoch)
            trouble = Trouble(kind=kind, life=life, reason=f"it is back after {count} of its faults")
            effects.extend(self._act(trouble, "back", Probation(), now, now))
        return effects

    def _still_refused(self, event: Arrived, now: float) -> list[Effect]:
        """Plan again for a quarantined node that seemed to be gone, but has come back without a restart."""
        effects: list[Effect] = []
        for belief in self.knowledge.beliefs():
            refused = belief.standing is Standing.QUARANTINED and belief.life.epoch == event.epoch
            if refused and belief.life.node == event.node:
                trouble = Trouble(kind=belief.kind, life=belief.life, reason=belief.reason)
                effects.extend(self._execute(trouble, self._plan(trouble, now), now, now))
        return effects

    def _consider_decision(self, event: Told, now: float) -> list[Effect]:
        belief, life = event.belief, event.belief.life
        over, refused = self.knowledge.is_over(life), belief.standing is Standing.QUARANTINED
        # Step 1: ignore reports from the accused agent's own node, and from nodes that are gone or quarantined.
        voter = node_of(event.by)  # The workers of a node share one vote.
        if self.config.dry_run or event.by == self.me or voter == node_of(life.node) or (over and not refused):
            return []
        if event.by not in self.knowledge.alive or voter in map(node_of, self.knowledge.quarantined_nodes()):
            return []
        # Step 2: wait until enough nodes agree, because a single node may lie.
        witnesses = self._voices.hear(belief, voter, now)
        known = self.knowledge.belief(life)
        if len(witnesses) < self.config.voices() or not self._voices.adds(belief, known):
            return []
        # Step 3: adopt the standing, within this node's own limits.
        trouble = Trouble(kind=belief.kind, life=life, reason=belief.reason, witnesses=witnesses)
        action: Action = Quarantine() if refused else Probation()
        # An ended epoch cannot reduce a quorum.
        refusal = "" if over else self._refusal(trouble, action, self._out(), now)
        if refusal or not self.knowledge.believe(belief):
            return []
        if action.takes_out and not over:
            self._limits.take(trouble, now)
        if not self._is_recent(self._faults_received_s, trouble, now):
            _record_time(self._faults_adopted_s, trouble, now)
            self.knowledge.remember(trouble.kind, life, now)
        return [Log(record=record_of(trouble, action, "told", outcome_of(belief, now))), Tell(belief=belief)]

    def _elapsed(self, now: float) -> list[Effect]:
        effects: list[Effect] = []
        if self._roll_s is not None and self._roll_s <= now:
            self._roll_s = None
            if self._held or self.fleet.members - self.knowledge.alive.keys():
                self._roll_s = now + self.config.pull_s
                effects.append(CallRoll())
        for node, (_, until) in list(self._restarting.items()):
            if until <= now:
                del self._restarting[node]
        for belief in self.knowledge.beliefs():
            if belief.until_s is not None and belief.until_s <= now:
                effects.extend(self._trusted(belief, now))
        for waiting in list(self._deferred.values()):
            if waiting.next_s > now:
                continue
            waiting.next_s = now + RETRY_S
            if now - waiting.received_s > self.config.defer_s or self.knowledge.is_over(waiting.trouble.life):
                del self._deferred[waiting.trouble.id]
                rule, action = waiting.steps[0]
                record = record_of(waiting.trouble, action, rule, "given up", latency_s=now - waiting.received_s)
                effects.append(Log(record=record))
            else:
                effects.extend(self._execute(waiting.trouble, waiting.steps, waiting.received_s, now))
        return effects

    def _trusted(self, belief: Belief, now: float) -> list[Effect]:
        """End a probation that has passed without a further fault."""
        self.knowledge.believe(replace(belief, standing=Standing.TRUSTED, until_s=None, shed=0.0))
        self._voices.settle(belief)
        trouble = Trouble(kind=belief.kind, life=belief.life, reason=belief.reason)
        return [Log(record=record_of(trouble, Rejoin(), "probation", TRUSTED, latency_s=now - belief.since_s))]
