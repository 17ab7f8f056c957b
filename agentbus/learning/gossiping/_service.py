"""`Gossip`, the agent that each machine hosts for federated learning without a coordinator."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from typing import Any, ClassVar

from ..._concurrency._tasks import wait_for_event
from ..._lowlevel import current_instance, is_hosted
from ..._support._subjects import check_name
from ...agents._agent import Agent
from ...agents._decorators import every, lifespan, on, on_start, rpc
from ...agents._handler_context import Context
from ...agents._supervision import Supervision
from ...errors import Closed, ConfigurationError
from .._data_schema import DataSchema, schema_difference, schema_of
from .._local_model import own_weights
from .._model import Done
from .._weight_layout import ModelLayout, check_finite
from .._weight_serialization import Array, Weights, arrays
from ._codec import LearnerState, LearnerStateQuery, ModelShare
from ._local_training import GossipLearner
from ._round_loop import LOOK_S, GossipSettings, RoundLoop
from ._shared_and_frozen_weights import check_size, hash_array
from ._topologies import Graph, exponential


class Gossip(Agent):
    """Trains one model among learners that exchange it directly, without a coordinator.

    See docs/guides/learning.md#gossip-learning-without-a-coordinator. All learners count equally, whatever their number
    of examples. A learner that joins late, restarts or falls behind the others continues from a peer's newest model.
    After the last round the agent still serves its model to peers, until its node stops.

    Training starts once `enough` peers have joined and one second has passed without another. A round waits until all
    neighbours have trained, so the slowest learner sets the pace. It does not wait for a peer that has left, has given
    up, or has been unreachable for a minute. Warnings name the learners that share a name, and the learners that were
    absent so often that they had less than two thirds of their normal weight.

    If a learner's `fit` hangs, the others wait, and log a warning after a minute. Stop the hung node.

    Peers compare their models and plans on first contact, and log a warning if they differ:

    * Peers with different shapes, columns or classes, a different order of array names, or a different number of rounds
      do not learn together. A peer without column names learns with the largest group.
    * Different initial weights are accepted. Different plans are accepted until training has started. Plans are
      compared as JSON, in which a function is represented by its name, and any other object by its class.
    * If frozen arrays differ, the version of the peers that already train is chosen, or else the version of the
      majority. The other peers fetch it once. An array that is frozen at only some peers counts as trained.

    Args:
        start: the initial weights, the same on each machine. Frozen arrays are not sent, and the others may total 64
            MiB, or 32 MiB for float16.
        graph: the topology, which is `exponential()` (the default), `ring()`, `complete()` or `links(...)`.
        rounds: the number of rounds, the same on each machine.
        name: by default, the learner's `federation`.
        enough: how many learners must join, including this learner. Excluded peers do not count.
        plan: the `Plan` for `fit`, in which `epochs` defaults to 1. A learner that joins late must have one of the
            starting learners' plans.

    Raises:
        ConfigurationError: an argument is invalid, or the learner `requires` privacy.
    """

    __agentbus_singleton__ = "a node trains one model"
    named_after_node: ClassVar[bool] = True
    supervision: ClassVar[Supervision] = Supervision(on_failure="resume")

    def __init__(
        self,
        learner: GossipLearner,
        start: Weights,
        *,
        graph: Graph | None = None,
        rounds: int,
        name: str | None = None,
        enough: int = 2,
        **plan: Any,
    ) -> None:
        if isinstance(learner, type) or not callable(getattr(learner, "fit", None)):
            raise ConfigurationError(f"Gossip({learner!r}, ...): use a Learner, such as Digits(x, y)")
        for what, value, least in (("rounds", rounds, 0), ("enough", enough, 1)):
            if isinstance(value, bool) or not isinstance(value, int) or value < least:  # pyright: ignore[reportUnnecessaryIsInstance]
                raise ConfigurationError(f"{what}={value!r}: use a whole number from {least}")
        if graph is not None and not callable(graph):  # pyright: ignore[reportUnnecessaryComparison]
            raise ConfigurationError(f"graph={graph!r}: use exponential(), or links(...) for your own")
        if getattr(learner, "requires", None):
            raise ConfigurationError(
                f"{type(learner).__name__} requires privacy, but Gossip sends each model to the neighbours in the "
                "clear. Use a Federation with privacy=."
            )
        first = [each.copy() for each in arrays(start, "start")]
        check_finite(start)
        layout = _layout(start, learner)
        check_size(layout.vector(first), layout)
        federation = check_name(learner.federation if name is None else name, "federation")
        plan, hashes = {"epochs": 1, **plan}, [hash_array(each) for each in first]
        self._task = GossipSettings(
            learner,
            first,
            graph or exponential(),
            rounds,
            federation,
            enough,
            plan,
            layout,
            hashes,
            _schema(start, learner),
        )
        self._round_loop: RoundLoop | None = None

    # -- for the application -------------------------------------------------------------------------------------------

    @property
    def weights(self) -> list[Array]:
        """The last round's weights, or the initial weights."""
        now = self._now()
        if now._round_loop is None:
            return now._task.layout.label(each.copy() for each in now._task.start)
        return now._round_loop.weights

    async def finished(self) -> list[Array]:
        """Wait for the last round, and return the weights. You may call this before the node starts.

        Raises:
            Closed: the node was stopped first. `weights` holds the model trained so far.
            TooFewReplies: not `enough` learners came within ten minutes.
            ConfigurationError: not `enough` learners came within ten seconds, and another experiment uses the name.
                It is also raised if the graph was not connected in any round.
            AgentStopped: training has failed, for example because `fit` raised several times in a row. The last failure
                is the cause.
        """
        async for _ in self.progress():
            pass
        return self.weights

    async def progress(self) -> AsyncGenerator[Done]:
        """Yield a `Done` for each of this learner's rounds, from the first to the last.

        Only the last 1,000 are kept. `Done.metrics` covers only this learner's training. The errors are those of
        `finished`.
        """
        last, hosted = 0, False
        while True:
            now = self._now()
            course, running = now._round_loop, is_hosted(now)
            news = asyncio.Event() if course is None else course.news
            if course is not None:
                for done in [done for done in course.done if done.number > last]:
                    last = done.number
                    yield done
                if course.error is not None:
                    raise course.error
                if course.final is not None:
                    return
            if not running and (hosted or course is not None):
                text = f"federation {now._task.federation!r}: the node was stopped before the last round"
                raise Closed(f"{text}. `weights` holds the result so far.")
            hosted = running
            await wait_for_event(news, LOOK_S)

    # -- behaviors -----------------------------------------------------------------------------------------------------

    @on_start
    async def begin(self, ctx: Context) -> None:
        """Start from the initial weights."""
        self._round_loop = RoundLoop(self._task, ctx.me)

    @lifespan
    async def learn(self, ctx: Context) -> None:
        """Run the rounds, and then stay online to serve the model to peers."""
        course = self._running()
        try:
            await course.run(ctx)
            await asyncio.Event().wait()
        finally:
            await course.close()

    @lifespan
    async def _check_names(self, ctx: Context) -> None:
        """Report learners that share a name. One check suffices, because the later of the two makes it too."""
        await self._running().meeting.report_duplicates(ctx)
        await asyncio.Event().wait()

    @every(0.25, immediately=True)
    async def look_around(self, ctx: Context) -> None:
        """Update the list of peers."""
        await self._running().look_around(ctx)

    @on(ModelShare, mailbox_bytes=1 << 30)
    async def hear(self, message: ModelShare, ctx: Context) -> None:
        """Process a share from another learner."""
        self._running().hear(message, ctx)

    @rpc(LearnerStateQuery, LearnerState)
    async def tell_state(self, query: LearnerStateQuery, ctx: Context) -> LearnerState:
        """Report this learner's progress, and send its model to a peer that is behind."""
        return self._running().state(query, ctx)

    def _now(self) -> Gossip:
        """Return the running instance, which a restart may have replaced."""
        now = current_instance(self)
        assert isinstance(now, Gossip)
        return now

    def _running(self) -> RoundLoop:
        assert self._round_loop is not None  # `begin` runs first
        return self._round_loop


def _schema(start: Weights, learner: GossipLearner) -> DataSchema:
    if difference := schema_difference(schema_of(learner), schema_of(start)):
        raise ConfigurationError(f"The learner has {difference}. Create `start` from a model that matches its data.")
    return {**schema_of(start), **schema_of(learner)}


def _layout(start: Weights, learner: GossipLearner) -> ModelLayout:
    """Describe the model. A plain list takes the names and kinds of the learner's own model."""
    layout = ModelLayout.of(start)
    own = None if layout.names else own_weights(learner)
    return layout if own is None else layout.adopt(ModelLayout.of(own))
