"""The command ``python -m examples.blocklist``."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Sequence

import examples.blocklist
from examples.experiments import Figures, between, parser, run

from .attack import NAMES, records, replay


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the example, and return the exit status."""
    command = parser(examples.blocklist, svg=False)
    command.add_argument("--url", help="the broker (default: AGENTBUS_URL, or else the embedded nats-server)")
    command.add_argument(
        "--spread", type=between(1, len(NAMES)), default=12, metavar="N", help="gateways under attack (default 12)"
    )
    options = command.parse_args(arguments)

    async def compare(seed: int) -> Figures:
        logins = records(seed, options.spread)
        return {
            "shared counts": await replay(options.url, logins, share=True),
            "each gateway alone": await replay(options.url, logins, share=False),
        }

    return run(options, lambda seed: asyncio.run(compare(seed)))


if __name__ == "__main__":
    sys.exit(main())
