"""The agent of a crossing chooses a phase, and the signal changes to that phase safely.

The rule is from P. Varaiya, "Max pressure control of a network of signalized intersections" (2013).
"""

from __future__ import annotations

from collections.abc import Sequence

from agentbus import Agent, Context, Message, rpc

YELLOW_S = 3
MIN_GREEN_S = 8
OVERDUE_S = 100
"""A phase that has been red for this long is next. In the grid, no direction then stays red for more than 120 s."""


class Phase(Message, package="examples.traffic"):
    """The vehicles before and behind the crossing, summed over the movements that are green in this phase."""

    incoming: int
    outgoing: int


class Readings(Message, package="examples.traffic"):
    phases: list[Phase]
    green: int


class Choice(Message, package="examples.traffic"):
    phase: int


class Crossing(Agent):
    """Gives green to the phase with the most vehicles before the crossing and the fewest behind it."""

    @rpc(Readings, Choice)
    async def choose(self, readings: Readings, ctx: Context) -> Choice:
        def priority(number: int) -> tuple[int, bool]:
            phase = readings.phases[number]
            return phase.incoming - phase.outgoing, number == readings.green  # A tie keeps the current phase.

        return Choice(phase=max(range(len(readings.phases)), key=priority))


class Signal:
    """The controller at the roadside. It enforces the safety rules for any choice, and knows the fixed plan.

    Args:
        plan: the lights and the seconds of each green phase. The lights have SUMO's letter for each movement.
        yellow_s, all_red_s: the seconds of yellow, and then of red, between two green phases.
    """

    def __init__(self, plan: Sequence[tuple[str, float]], yellow_s: int = YELLOW_S, all_red_s: int = 0) -> None:
        self.plan = plan
        self.yellow_s, self.all_red_s = yellow_s, all_red_s
        self.green = self.previous = 0
        self.green_from = 0
        self.red_from = [0] * len(plan)

    def may_change(self, now: int) -> bool:
        return now - self.green_from >= MIN_GREEN_S

    def fixed_choice(self, now: int) -> int:
        """Return the phase that the fixed plan chooses."""
        over = now - self.green_from >= self.plan[self.green][1]
        return (self.green + 1) % len(self.plan) if over else self.green

    def change(self, phase: int, now: int) -> None:
        """Change to a phase, unless another phase is overdue."""
        overdue = [each for each, since in enumerate(self.red_from) if each != self.green and now - since >= OVERDUE_S]
        phase = min(overdue, key=lambda each: self.red_from[each], default=phase)
        if phase != self.green:
            self.previous, self.green = self.green, phase
            self.red_from[self.previous] = now + self.yellow_s
            self.green_from = now + self.yellow_s + self.all_red_s

    def lights(self, now: int) -> str:
        """Return the lights to show. During a change, the movements that lose their green turn yellow, then red."""
        before, after = self.plan[self.previous][0], self.plan[self.green][0]
        if now >= self.green_from:
            return after
        ending = "y" if now < self.red_from[self.previous] else "r"
        return "".join(
            ending if old in "Gg" and new not in "Gg" else old for old, new in zip(before, after, strict=True)
        )
