"""Agents in several processes watch a real sensor stream for anomalies.

This is the same program as ``agentbus demo``. Its code is in the package `agentbus.demos.shuttle`.
"""

from __future__ import annotations

import sys

from agentbus.demos.shuttle.__main__ import main

if __name__ == "__main__":
    sys.exit(main())
