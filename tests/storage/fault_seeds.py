"""The seeds of the simulations with storage faults. `AGENTBUS_FAULT_SEEDS=200` runs more of them."""

import os

SEEDS = range(int(os.environ.get("AGENTBUS_FAULT_SEEDS", "8")))
