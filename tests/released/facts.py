"""How a program reports to its check. Every release can import this module."""

import json
import os
from pathlib import Path

import agentbus


def finish(**facts):
    """Save the facts that the check compares, and exit without any cleanup."""
    Path("stored.json").write_text(json.dumps({"source": str(Path(agentbus.__file__).parents[1]), **facts}))
    os._exit(0)
