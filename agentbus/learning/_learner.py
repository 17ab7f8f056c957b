"""`Learner`, the agent that trains a model on its own data."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar

from ..agents._agent import Agent
from ..agents._decorators import rpc
from ..agents._handler_context import Context
from ..errors import ConfigurationError, DefinitionError, Refused
from ._codec import LearnerHere, LearnersQuery, LearnReply, LearnRequest
from ._learner_round_handler import RoundHandler
from ._model import Plan, Update
from ._weight_serialization import Weights
from .privacy._privacy_requirements import Privacy, PrivacyPolicy


class Learner(Agent):
    """Trains a model on local data, which never leaves the learner.

    Override `fit`, and optionally `evaluate`, with synchronous methods, which run in a thread, one at a time. By
    default, a learner has its node's name. Learners that share a name are left out and reported.

    A `fit` that still runs when its round ends is not interrupted, but its result is dropped, so a long `fit` should
    check `plan.stopped`. For FedProx, which keeps a learner close to the shared model, pass `mu` to
    `Federation.rounds`, and add ``plan["mu"] * (current - received)`` to the gradient. `received` is the argument of
    `fit`.

    A learner holds several copies of the whole model in memory, frozen arrays included, and `fit` receives a new copy
    in each round.

    Attributes:
        federation: the name of the training. Trainings with different names are independent.
        requires: the minimum ``Federation(privacy=...)`` under which this learner trains or evaluates. A round must use
            the same scheme, with at least the same `threshold` and `sigma`. The learner cannot check that the
            coordinator adds the announced noise.
        takes_s: how long `fit` and `evaluate` take in a simulation, in virtual seconds.
    """

    # In each round, a learner sends its update and receives the new weights. It receives the initial weights only if
    # its own model differs. An array of zeros, such as half of a new LoRA adapter, is not sent.

    __agentbus_singleton__ = "the steps of a round share state in memory"
    named_after_node: ClassVar[bool] = True
    federation: str = "default"
    requires: Privacy | None = None
    takes_s: float = 0.0

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        if not isinstance(cls.requires, property):
            try:
                PrivacyPolicy.of(cls.requires, f"{cls.__qualname__}.requires")
            except ConfigurationError as error:
                raise DefinitionError(str(error)) from None

    def fit(self, weights: Weights, plan: Plan) -> Update:
        """Train on this learner's data, and return the new weights. You may change the arrays in place."""
        raise NotImplementedError(
            f"{type(self).__name__} has no fit method. Write def fit(self, weights, plan) -> Update."
        )

    def evaluate(self, weights: Weights, plan: Plan) -> Mapping[str, float]:
        """Return the metrics of the weights on this learner's data, such as ``{"loss": 0.3}``.

        The key ``samples`` is not a metric, but this learner's weight in the mean. It defaults to the `samples` of the
        last `fit`, or else to the other learners' mean.

        Every learner evaluates after each round, even if it was not drawn for that round.
        """
        raise NotImplementedError(f"{type(self).__name__} does not evaluate: write def evaluate(self, weights, plan)")

    def local_weights(self) -> Weights | None:
        """Return this learner's own copy of the model, as `get_weights` does.

        With None, the coordinator sends the frozen arrays once.
        """
        return None

    @rpc(LearnersQuery, LearnerHere)
    async def answer_roll_call(self, query: LearnersQuery, ctx: Context) -> LearnerHere:
        """Report which federation this learner belongs to, and whether it is busy."""
        return LearnerHere(
            federation=self.federation,
            node=ctx.node,
            epoch=ctx.epoch,
            evaluates=self._can_evaluate(),
            works=ctx.working > 0 or self._desk().fetches,
            has_model=type(self).local_weights is not Learner.local_weights,
            data_schema=self._desk().schema,
        )

    @rpc(LearnRequest, LearnReply, concurrency=16)
    async def take_part(self, request: LearnRequest, ctx: Context) -> LearnReply:
        """Handle one request of the coordinator."""
        if request.federation != self.federation:
            raise Refused(f"{ctx.me!r} learns in the federation {self.federation!r}, not in {request.federation!r}")
        return await self._desk().answer(request, ctx)

    def _can_evaluate(self) -> bool:
        return type(self).evaluate is not Learner.evaluate

    def _desk(self) -> RoundHandler:
        state = vars(self)
        return state.get("__desk__") or state.setdefault("__desk__", RoundHandler(self))
