"""Start-up code for the short examples. It parses ``--url``, and logs only warnings to keep the output readable."""

from __future__ import annotations

import argparse
import asyncio
import sys
from collections.abc import Callable, Coroutine

from agentbus.observability import configure


def parse_url(module: str) -> str | None:
    """Return the value of ``--url``. With None, a node uses AGENTBUS_URL or the embedded nats-server.

    Args:
        module: the name of the example's module, whose docstring is the help text.
    """
    parser = argparse.ArgumentParser(
        description=sys.modules[module].__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--url", help="the broker (default: AGENTBUS_URL, or else the embedded nats-server)")
    configure("warning")
    url: str | None = parser.parse_args().url
    return url


def start(main: Callable[[str | None], Coroutine[None, None, None]]) -> None:
    """Run an example's ``main(url)``."""
    asyncio.run(main(parse_url(main.__module__)))
