"""Frees finished simulations, which are cyclic garbage.

Each run freezes all older objects and resets the collector's counters, so a loop over seeds never reaches an automatic
full collection. One collection for each run would cost more than a short run. Like CPython, we therefore collect when
the heap has grown by a quarter.
"""

import gc
import sys

GROWTH = 1.25
_baseline_blocks = sys.getallocatedblocks()


def collect_earlier_runs() -> None:
    """Run a full collection if the heap has grown enough. Call this between runs, where finalizers affect no seed."""
    global _baseline_blocks  # noqa: PLW0603 - it describes the heap of the whole process
    if sys.getallocatedblocks() > GROWTH * _baseline_blocks:
        gc.collect()
        _baseline_blocks = sys.getallocatedblocks()
