"""Models a house with its solar panels, battery, consumption and meter. All energy is in whole Wh.

A house uses its own energy first. A surplus charges the battery, and a deficit discharges it. The house trades the
remaining balance. If the house's agent has failed, the battery is not used.
"""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

from .sky import STEPS, clouds, roof, use

HOUSES = 16
CHARGED_OF_TEN = 9
"""The battery returns this many of every ten Wh that it receives."""
HOURS_TO_FILL = 2
ROOFS_W = (2_000, 6_000)
BATTERIES_WH = (3_000, 8_000)
YEARLY_KWH = (2_000, 5_000)


@dataclass(slots=True, kw_only=True)
class Battery:
    """A battery that starts empty. `capacity` and `stored` are in Wh."""

    capacity: int
    stored: int = 0

    @property
    def most(self) -> int:
        """The maximum charge or discharge in one step, in Wh."""
        return self.capacity // HOURS_TO_FILL // (STEPS // 24)

    def charge(self, offered: int) -> tuple[int, int]:
        """Charge the battery, and return the Wh accepted and the Wh lost."""
        room = (self.capacity - self.stored) * 10 // CHARGED_OF_TEN
        taken = min(offered, self.most, room)
        kept = taken * CHARGED_OF_TEN // 10
        self.stored += kept
        return taken, taken - kept

    def discharge(self, wanted: int) -> int:
        """Discharge the battery, and return the Wh delivered."""
        given = min(wanted, self.most, self.stored)
        self.stored -= given
        return given


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """A meter reading for one step. `taken`, `given` and `lost` refer to the battery."""

    made: int
    used: int
    taken: int = 0
    given: int = 0
    lost: int = 0

    @property
    def balance(self) -> int:
        """The surplus; negative for a deficit."""
        return self.made - self.used - self.taken + self.given


class House:
    """A house.

    Args:
        made, used: the produced and the used Wh in each step.
        battery: the capacity in Wh; 0 without a battery.
    """

    def __init__(self, name: str, made: tuple[int, ...], used: tuple[int, ...], battery: int) -> None:
        self.name = name
        self.made = made
        self.used = used
        self.battery = Battery(capacity=battery)
        self.readings: list[Reading] = []

    def live(self, step: int) -> Reading:
        """Simulates a step with a running agent."""
        made, used = self.made[step], self.used[step]
        over = made - used
        taken = lost = given = 0
        if over > 0:
            taken, lost = self.battery.charge(over)
        else:
            given = self.battery.discharge(-over)
        return self._note(step, Reading(made=made, used=used, taken=taken, given=given, lost=lost))

    def idle(self, step: int) -> Reading:
        """Simulates a step after its agent has failed."""
        return self._note(step, Reading(made=self.made[step], used=self.used[step]))

    def _note(self, step: int, reading: Reading) -> Reading:
        if step != len(self.readings):
            raise ValueError(f"step {step} of {self.name}: {len(self.readings)} is next")
        self.readings.append(reading)
        return reading


def street(seed: int) -> list[House]:
    """Create sixteen houses. Six have no panels, five have panels, and five have panels and a battery."""
    rng = Random(f"street {seed}")
    through = clouds(rng)
    houses: list[House] = []
    for number in range(HOUSES):
        peak_w = rng.randrange(*ROOFS_W, 100) if number >= 6 else 0
        battery = rng.randrange(*BATTERIES_WH, 100) if number >= 11 else 0
        name = f"house-{number + 1:02}"
        houses.append(House(name, roof(peak_w, through), use(rng.randint(*YEARLY_KWH), rng), battery))
    return houses
