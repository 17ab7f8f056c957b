"""The command ``python -m examples.rescue``."""

from __future__ import annotations

import sys
from collections.abc import Sequence

import examples.rescue
from examples.experiments import Figures, between, parser, run

from .area import chance_found, probability_map
from .picture import draw, watch
from .search import DRONES, LOST_AT, strips, swarm


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the example, and return the exit status."""
    command = parser(examples.rescue)
    command.add_argument("--loss", type=between(0, 1, float), default=0.1, help="share of lost messages (default 0.1)")
    command.add_argument(
        "--lost", type=between(0, DRONES), default=3, metavar="N", help=f"drones lost at step {LOST_AT} (default 3)"
    )
    command.add_argument("--steps", type=between(1, 1000), default=100, metavar="N", help="steps (default 100)")
    command.add_argument("--watch", action="store_true", help="show the first seed's search in the terminal")
    options = command.parse_args(arguments)

    def measure(seed: int) -> Figures:
        prior = probability_map(seed)
        by_loss = {loss: swarm(prior, seed, options.steps, options.lost, loss) for loss in {options.loss, 0, 1}}
        searches = {
            f"swarm, {100 * options.loss:g}% of messages lost": by_loss[options.loss],
            "no message lost": by_loss[0],
            "no radio": by_loss[1],
            "fixed strips": strips(options.steps, options.lost),
        }
        if options.watch and seed == options.seed:
            watch(prior, by_loss[options.loss])
        if options.svg and seed == options.seed:
            options.svg.write_text(draw(prior, searches, options.steps), "utf-8")
        ours = chance_found(prior, by_loss[options.loss])
        chances = {title: chance_found(prior, tracks) for title, tracks in searches.items()}
        return {title: {"chance found": each, "swarm / this row": ours / each} for title, each in chances.items()}

    if options.lost == DRONES and options.steps > LOST_AT:
        print(f"All drones are lost at step {LOST_AT}, so the search ends there.")
    return run(options, measure)


if __name__ == "__main__":
    sys.exit(main())
