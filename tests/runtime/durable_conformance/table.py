"""Combines the rows, the columns and the entries into cells."""

from contextlib import aclosing
from dataclasses import dataclass

from agentbus.testing import Simulation

from .columns import COLUMNS, Column
from .entries import ENTRIES
from .fleet import Fleet
from .kinds import Row
from .limit_column import limit_waits
from .middleware_columns import MIDDLEWARE_COLUMNS


@dataclass(frozen=True)
class Cell:
    column: Column
    row: Row

    @property
    def name(self):
        return f"{self.column.name}-{self.row.name}"

    @property
    def entry(self):
        return next((each for each in ENTRIES if each.column is self.column and self.row in each.rows), None)

    @property
    def recorded_outcome(self):
        return self.column.expected if self.entry is None else self.entry.outcome

    async def observe(self, sim):
        async with aclosing(Fleet(sim, self.row)) as fleet:
            return await self.column.scenario(fleet)

    def check(self, signed):
        """Run the cell. The comparison is inside the simulation, so that a failure shows the logged warnings."""

        async def scenario(sim):
            outcome = await self.observe(sim)
            recorded = self.recorded_outcome
            assert outcome is recorded, (
                f"{self.name} gives {outcome.name} ({outcome.value}) instead of {recorded.name}. "
                "If you have fixed this cell, update entries.py."
            )

        Simulation(signed=signed).run(scenario)


ALL_COLUMNS = [*COLUMNS, *MIDDLEWARE_COLUMNS, limit_waits]
CELLS = [Cell(column, row) for column in ALL_COLUMNS for row in column.rows]
