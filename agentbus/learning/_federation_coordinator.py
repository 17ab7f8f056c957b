"""`Federation`, the coordinator that trains one model with many learners in rounds."""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import AsyncGenerator, Callable, Collection, Generator, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from types import MappingProxyType
from typing import Any

from .._support._subjects import check_name
from .._support._validation import count as whole_number
from ..errors import AgentBusError, ConfigurationError, Conflict
from ..faults import LEFT_OUT, Fault
from ..runtime._node import Node
from ._aggregation_rules import SPARE, AggregationRule, is_robust, mean
from ._codec import LearnerHere, LearnRequest, from_offer, from_plan
from ._data_schema import DataSchema, schema_of
from ._learner_discovery import LearnerDiscovery
from ._learner_requests import LearnerClient, RoundLimits
from ._list_and_drop_runs import described
from ._missing_learners import MissingLearners
from ._model import COUNTED, DIED, LATE, Done, Evaluated
from ._round_orchestration import GRACE_S, Participants, Settings
from ._run_checkpoints import RunCheckpoints
from ._run_identity import RunIdentity, setting
from ._server_optimizers import ServerRule, optimize
from ._training_state import GlobalModel, Stage, TrainingState
from ._update_collection import PlainCollector, RoundResult, SecureCollector, UpdateCollector
from ._update_compression import Compression
from ._weight_changes import WeightChanges
from ._weight_layout import ModelLayout, check_finite
from ._weight_serialization import Array, Weights, arrays
from .privacy._gaussian_noise import Noise
from .privacy._privacy_requirements import Privacy, PrivacyPolicy
from .standby import CoordinatorFailover

ROUNDS = 5
"""A learner is reported after it has been left out of this many rounds in a row."""


class ExclusionReporter:
    """Creates faults for learners that are left out repeatedly, for the agents on the coordinator's node."""

    def __init__(self, federation: str) -> None:
        self._reason = f"the federation {federation!r} leaves its updates out"
        self._rounds: dict[str, int] = {}

    def hear(
        self,
        outcomes: Mapping[str, str],
        there: Mapping[str, LearnerHere],
        details: Mapping[str, str] = MappingProxyType({}),
    ) -> Iterator[Fault]:
        """Record the outcomes of a round, and yield the faults that start or end with it.

        A fault starts when a learner has been left out `ROUNDS` times in a row, and ends when its update counts again.
        A learner that was left out only because the rule always drops some is treated as counted. Other agents detect
        slow and dead learners.
        """
        for name, outcome in outcomes.items():
            if outcome in (LATE, DIED) or name not in there:
                continue
            before = self._rounds.pop(name, 0)
            over = outcome == COUNTED or details.get(name) is SPARE  # not ==: a learner that refuses can send any text
            if not over:
                self._rounds[name] = before + 1
            if before >= ROUNDS if over else before + 1 == ROUNDS:
                here = there[name]
                yield Fault(
                    kind=LEFT_OUT,
                    agent=name,
                    node=here.node,
                    epoch=here.epoch,
                    reason=self._reason,
                    recovered=over,
                )


class Federation:
    """The coordinator of a federated training.

    See docs/guides/learning.md. An *update* is a learner's new weights, and its *change* is the update minus the
    weights that it received.

    A round starts with the learners that are online, and survives these events:

    * If `fit` fails and too few updates remain, the round is repeated, preferably with learners that have not failed.
    * If a learner stops replying, the round waits until its deadline. Later rounds skip that learner until it replies.
    * If a learner is restarted or a message is lost, the request is sent again.
    * If the broker is restarted, the round waits for it. The next round waits up to 5 s for learners to reconnect.
    * A new learner takes part from the next round on, even with `masks`.

    Unless you pass a short `grace_s`, the coordinator spends 2.5 s on discovery before the first round. It waits up to
    7.5 s for a learner that `Membership` lists or that an earlier call has found. Discovery continues during the run,
    and finds learners with a round-trip time of up to 40 s.

    Learners that share a name are left out with a warning, and so are learners with unexpected columns or classes. The
    expected columns and classes come from the initial model. If the model lacks them, the coordinator uses the most
    common ones among the learners, and a saved run records that choice. A custom learner is checked too if its `fit`
    returns ``get_weights(model)``. The check uses the model's ``classes_`` and ``feature_names_in_``. A model from
    `prepared` has no column names until you set ``feature_names_in_``.

    A restarted program starts a new run only if the saved run has finished. A standby yields only the rounds that it
    runs itself, and ends with the same `weights`. Both raise `ConfigurationError` if they differ from the saved run in
    the plan, `rule`, `server`, `sample` or `privacy`, or in the shapes, types, names or kinds of the arrays, or if they
    ask for fewer rounds than are complete. Your own rule or optimizer is compared by its class name. If only the values
    of `start` differ, the run continues with its saved weights and a warning. You may raise the number of rounds, and
    change `enough`, `grace_s`, `deadline_s` and `compress`.

    Weights above 1 MB are saved in the coordinator's content store, and a standby fetches copies. A coordinator that
    has lost its store logs a warning, and continues with the weights that most learners have, without the server
    optimizer's state. If no learner has them, the run starts again. In a simulation, the weights and that state are
    limited to 1 MB.

    Secure aggregation computes each weight to the precision of its type, and a weight below 1e-6 as exactly as 1e-6. If
    the changes in a round differ too much in size for that, `rounds` raises `ConfigurationError`.

    A learner that is left out five times in a row through its own fault (not `"late"` or `"died"`) causes a
    ``left-out`` `Fault` on the coordinator's node, where a `Detection` agent accuses it. A warning names each learner
    that fails, goes offline, or was late in at least half of its recent rounds or evaluations.

    Args:
        start: the initial weights, a list of numpy arrays whose types and shapes never change. They may hold booleans,
            integers, floats up to `float64`, or complex numbers. Convert other types, such as `bfloat16`.
        name: the learners' `Learner.federation`.
        enough: how many updates a round needs. At least this many learners are drawn, and a round with fewer intact
            updates, including those that the rule excludes, is repeated. With `noise`, it only sets how many must be
            online. By default, the run fails if more than half of the online learners fail or miss the deadline.
        sample: the fraction of the learners that is drawn at random for each round.
        grace_s: ends a round this many seconds after `enough` learners have answered, which omits the data of slower
            learners. By default, a round waits for all online learners until its deadline.
        deadline_s: the time limit for a round's training, and again for the evaluation and each step of `masks`.
        rule: `mean` (the default), `median`, `trimmed_mean`, `multi_krum` or `clipped`. Only the last four count as
            robust rules. Unless `privacy` is set, the updates of learners that share an identity are first averaged, so
            that more learners give an attacker no more votes.
        server: the server optimizer for the combined change, `momentum` or `adam`.
        compress: `top_k` or `eight_bit`. Whatever compression loses is added to the learner's next update.
        privacy: `masks` or `homomorphic`, `noise`, or a list of both kinds. `masks` and `homomorphic` need the rule
            `mean` and no `compress`, and `noise` cannot be combined with a `rule`. No option hides metrics,
            evaluations, the sample counts in evaluations, who takes part, or that `fit` has changed a frozen array.
            Every learner receives the models.
        restart: whether the first call of `rounds` abandons the saved run, and reports its epsilon. Remove the argument
            afterwards, or the program also discards its own interrupted runs.

    Raises:
        ConfigurationError: an argument is invalid, or conflicts with another argument.
    """

    # With `noise`, a round neither ends early nor draws again, because one learner could then change which others are
    # counted, which would invalidate epsilon.

    def __init__(
        self,
        node: Node,
        start: Weights,
        *,
        name: str = "default",
        enough: int | None = None,
        sample: float = 1.0,
        grace_s: float | None = None,
        deadline_s: float = 60.0,
        rule: AggregationRule | None = None,
        server: ServerRule | None = None,
        compress: Compression | None = None,
        privacy: Privacy | None = None,
        restart: bool = False,
    ) -> None:
        self.name = check_name(name, "federation")
        self._node = node
        weights = [each.copy() for each in arrays(start, "start")]
        check_finite(start)
        robust = is_robust(rule)
        waits_for_all = grace_s is None
        grace_s = GRACE_S if grace_s is None else grace_s
        _check(enough, sample, grace_s, deadline_s)
        if isinstance(rule, Noise) and privacy is None:
            rule, privacy = None, rule
        policy = PrivacyPolicy.of(privacy, "privacy")
        _check_combination(policy, rule, compress)
        layout = ModelLayout.of(start, local_statistics=policy.noise is not None)
        if policy.noise is not None and not layout.shared and not layout.frozen:
            raise ConfigurationError(
                "start has no trained array that noise could be added to, because integer arrays are counters. "
                "Convert the arrays that the learners train to floating-point numbers."
            )
        terms = RoundLimits(enough, grace_s, deadline_s)
        self._settings = Settings(
            name=self.name, terms=terms, sample=sample, policy=policy, robust=robust, waits_for_all=waits_for_all
        )
        self._rule = rule or mean()
        self._server = server
        self._compress = compress
        self._restart = restart
        self._noise = policy.noise
        self._noised = 0  # the number of models that the generator of the noise has been used for
        identity = {"rule": setting(self._rule), "server": setting(server), "sample": repr(float(sample))}
        identity["privacy"] = str(policy)
        self._training = TrainingState(
            self.name, weights, layout, identity, noisy=policy.noise is not None, schema=schema_of(start)
        )
        self._plan = "{}"
        self._saved_run = 0
        self._reports = ExclusionReporter(self.name)
        self._missing = MissingLearners(self._warn)
        self._post = CoordinatorFailover(node, self.name)
        self._ids = 0
        self._known: set[str] = set()  # the learners of the last search, which that search keeps up to date
        self._changes = WeightChanges()

    @property
    def weights(self) -> list[Array]:
        """The last round's weights, or the initial weights.

        Between rounds, you may change an array or replace it with one of the same shape. Learners train from the
        result, which is saved when the next round ends. Each round creates new arrays, so read this attribute again.
        If the list no longer fits the model, `rounds` and `evaluate` raise `ConfigurationError`.
        """
        return self._changes.hand_out(self._training.model)

    def epsilon(self, rounds: int, delta: float = 1e-5) -> float:
        """Return one learner's privacy loss under `noise`. See `agentbus.learning.epsilon`.

        The result covers every released model at its own noise level, including rounds that were repeated after a
        crash. Saved rounds count only after the method `rounds` has started and loaded them. The result is infinite for
        a saved run that lacks its settings.

        A new run starts from zero, so add the epsilons yourself if you reuse the data.

        Args:
            rounds: the total over all calls. Future rounds assume the current settings, and completed rounds always
                count.

        Raises:
            ConfigurationError: the federation adds no noise, an argument is out of range, or the extra ``privacy`` is
                missing.
        """
        account, settings = self._training.account, self._settings
        if account is None:
            raise ConfigurationError("epsilon: this federation adds no noise. Give it privacy=noise(sigma=...)")
        if whole_number("epsilon: rounds", rounds) < 0:
            raise ConfigurationError(f"epsilon: rounds={rounds!r}: use a whole number from 0")
        further = max(0, int(rounds) - self._training.model.identity.rounds)
        release = settings.policy.release(settings.sample, account.learners)
        return account.plus(release._replace(models=further)).epsilon(delta)

    async def rounds(
        self, count: int, /, *, until: Callable[[Done], object] | None = None, **plan: Any
    ) -> AsyncGenerator[Done]:
        """Train for `count` rounds, and yield a `Done` for each.

        While another coordinator with the same name is active, the call waits as a standby.

        The run ends early if ``until(done)`` is true. A `break` leaves it unfinished, so after a `break` in round 3,
        ``rounds(10)`` with the same plan runs rounds 4 to 10.

        Otherwise, a further call numbers its rounds from 1, may have another plan, and continues with the current
        weights, optimizer state and privacy account.

        A program that was interrupted during a call must repeat its calls with the same plans, of which the last 1,000
        are checked. The finished calls yield nothing, and only load the latest weights. A program that was interrupted
        between two calls trains again from the start.

        Args:
            plan: the learners' `Plan`, whose values may be numbers, strings, lists and dictionaries.

        Raises:
            TooFewReplies: within `deadline_s`, no learners or fewer than `enough` were online or delivered a usable
                update. Without `enough`, it is also raised if most online learners have failed.
            ConfigurationError: an argument is invalid, the saved run differs from this program, or secure aggregation
                cannot compute an exact result.
            Busy: `restart` is set, and another coordinator is at work.
        """
        if isinstance(count, bool) or not isinstance(count, int) or count < 0:  # pyright: ignore[reportUnnecessaryIsInstance]
            raise ConfigurationError(f"rounds({count!r}): use a whole number from 0")
        self._plan = text = from_plan(plan)
        self._take_changes()
        training = self._training
        stage = training.next_stage(text, count)
        post = self._post = self._post.again()
        async with post, self._discovery() as roster:
            if self._restart:
                await self._give_up(post)
            log = self._node.log.bind(federation=self.name)
            checkpoints = RunCheckpoints(training, stage, post, partial(self._recall, roster), log, self._new_id())
            while True:
                with suppress(Conflict):  # this coordinator was silent for too long, and another one has taken over
                    if not await checkpoints.resume():
                        return
                    self._saved_run = post.record.run
                    with self._connected(roster, text, training.model.identity, post.record.run) as learners:
                        rng = self._node.make_rng(f"federation {self.name} {asyncio.get_running_loop().time()}")
                        last = training.model.number >= count
                        if last:  # the former coordinator has ended before it could finish the run, or count is 0
                            await checkpoints.save(training.model, finished=True)
                            training.advance(stage, training.model, ended=True)
                        else:
                            training.model = await learners.introduce(training.model)
                        while not last:
                            done = await self._round(stage, learners, checkpoints, rng)
                            loaded = training.model
                            last = done.number >= count or (until is not None and bool(until(done)))
                            self._take_changes()
                            await checkpoints.save(training.model, finished=last)
                            training.advance(stage, training.model, ended=last)
                            yield done
                            self._take_changes()
                            if training.model is not loaded:
                                learners.load(training.model, changed=True)
                    return

    async def evaluate(self, **plan: Any) -> Evaluated:
        """Have the learners evaluate the current weights, and return an `Evaluated`. The saved run does not change.

        Args:
            plan: the whole plan for this evaluation. By default, it is the plan of the last call of `rounds`.

        Raises:
            TooFewReplies: not enough learners came before `deadline_s`.
            ConfigurationError: no learner has an `evaluate` method.
        """
        text = from_plan(plan) if plan else self._plan
        self._take_changes()
        async with self._discovery() as roster:
            with self._connected(roster, text, self._training.model.identity, self._saved_run) as learners:
                await learners.introduce(self._training.model)
                found = await self._evaluate(learners)
        if not found.evaluations:
            raise ConfigurationError(
                f"No learner of the federation {self.name!r} can evaluate. Give the learners a method "
                "evaluate(self, weights, plan) that returns metrics."
            )
        return found

    def _discovery(self) -> LearnerDiscovery:
        roster = LearnerDiscovery(self._node, self.name, thorough=self._settings.thorough, known=self._known)
        self._known = roster.names
        return roster

    def _warn(self, text: str, **fields: object) -> None:
        self._node.log.warning(text, federation=self.name, **fields)

    def _take_changes(self) -> None:
        """Replace the model by a new object, with a new hash of its frozen arrays, if the program has changed it."""
        self._training.model = self._changes.apply(self._training.model)

    def _new_id(self) -> int:
        """Return a random number above 0 that a simulation can repeat."""
        self._ids += 1
        name = f"federation {self.name} {self._ids} {asyncio.get_running_loop().time()}"
        return self._node.make_rng(name).getrandbits(63) + 1

    async def _give_up(self, post: CoordinatorFailover) -> None:
        record, self._restart = await post.give_up(), False
        if record is not None and (record.account is not None or not record.finished):
            old = described(self.name, record)
            try:
                spent: object = old.epsilon()
            except ConfigurationError as error:
                spent = f"unknown ({error})"
            self._node.log.warning(
                "gave up the saved run", federation=self.name, after=old.round, epsilon=spent, delta=1e-5
            )

    @contextmanager
    def _connected(
        self, roster: LearnerDiscovery, plan: str, identity: RunIdentity, saved_run: int
    ) -> Generator[Participants]:
        """Provide the learners, and withdraw the weights that were offered to them at the end."""
        about = LearnRequest(
            federation=self.name,
            run=self._new_id(),
            training=identity.training or 1,
            saved_run=saved_run,
            plan=plan,
            compression=self._collecting().compression,
            offer=from_offer(self._settings.policy.offer),
            data_schema={**self._training.start.identity.data_schema, **identity.data_schema},
        )
        asker = LearnerClient(self._node, about, roster.duplicates)
        try:
            yield Participants(self._settings, roster, asker)
        finally:
            asker.close()

    async def _recall(
        self, roster: LearnerDiscovery, identity: RunIdentity, saved_run: int
    ) -> tuple[int, list[Array]] | None:
        with self._connected(roster, "", identity, saved_run) as learners:
            return await learners.recall(identity.layout)

    def _collecting(self) -> UpdateCollector:
        scheme = self._settings.policy.scheme
        return (
            PlainCollector(self._noise or self._rule, self._compress)
            if scheme is None
            else SecureCollector(scheme, self._noise)
        )

    async def _round(
        self, stage: Stage, learners: Participants, checkpoints: RunCheckpoints, rng: random.Random
    ) -> Done:
        training, account, settings = self._training, self._training.account, self._settings
        number, divisor = training.model.number + 1, 0
        if account is not None and self._noise is not None:
            if self._noised != account.models:  # a continued run must not repeat the noise of a seed
                self._noise = self._noise.resumed(account.models)
            self._noised = account.models + 1
            seed = self._noise.seed
            rng = random.SystemRandom() if seed is None else random.Random(f"{seed}/{account.models}")
            divisor = self._noise.learners or account.learners
        found = await learners.train(
            number, training.model, self._collecting(), rng, learners=divisor, relayout=partial(self._thaw, learners)
        )
        if account is not None:
            release = settings.policy.release(settings.sample, len(learners.there))
            await checkpoints.count(replace(account, learners=divisor or len(learners.there)).plus(release))
        self._missing.trained(found.outcomes, found.reports)
        self._missing.refused(found.outcomes, found.details)
        training.advance(stage, self._stepped(training.model, found, learners.schema), ended=False)
        learners.load(training.model)
        evaluated = await self._evaluate(learners)
        for report in self._reports.hear(found.outcomes, learners.announcements, found.details):
            with suppress(AgentBusError):  # The broker is unreachable. The learner stays left out.
                await self._node.publish(report, topic=self._node.name)
        return found.done(number, evaluated)

    def _stepped(self, model: GlobalModel, found: RoundResult, schema: DataSchema) -> GlobalModel:
        """Return the model after a round."""
        new, state, layout = found.vector, model.server, model.layout
        assert new is not None
        if self._server is not None:
            new, state = optimize(self._server, layout.vector(model.weights), new, state, layout)
        number = model.number + 1
        identity = replace(model.identity.after_round(number), data_schema=schema)
        return GlobalModel(number, layout.model(new, model.weights), state, identity)

    def _thaw(self, learners: Participants, places: Collection[int]) -> GlobalModel:
        layout = self._training.model.layout
        self._node.log.warning(
            "fit has changed frozen arrays, which count as trained from now on",
            federation=self.name,
            arrays=[layout.names[place] for place in sorted(places)],
        )
        model = self._training.model = self._training.model.with_layout(layout.thaw(places))
        learners.load(model)
        return model

    async def _evaluate(self, learners: Participants) -> Evaluated:
        found = await learners.evaluate(self._training.model.number)
        found.absent = self._missing.absent(learners.there, found.evaluations)
        self._missing.evaluated(found)
        return found


def _check_combination(policy: PrivacyPolicy, rule: AggregationRule | None, compress: Compression | None) -> None:
    if policy.noise is not None and rule is not None:
        raise ConfigurationError(f"rule={rule!r} and privacy={policy} both combine the updates: choose one")
    if policy.scheme is not None and rule is not None and rule.single:
        raise ConfigurationError(
            f"rule={rule!r} must see single updates, and privacy={policy} hides them: leave one of them out"
        )
    if policy.scheme is not None and compress is not None:
        raise ConfigurationError(f"compress={compress!r} does not work with privacy={policy}: leave one out")


def _check(enough: object, sample: object, grace_s: object, deadline_s: object) -> None:
    if enough is not None and (isinstance(enough, bool) or not isinstance(enough, int) or enough < 1):
        raise ConfigurationError(f"enough={enough!r}: use a number of learners, from 1, or None for all")
    if not isinstance(sample, int | float) or not 0 < sample <= 1:
        raise ConfigurationError(f"sample={sample!r}: use a share of the learners, above 0 and up to 1")
    for name, value, least in (("grace_s", grace_s, 0.0), ("deadline_s", deadline_s, 1e-3)):
        if not isinstance(value, int | float) or not least <= value < math.inf:
            raise ConfigurationError(f"{name}={value!r}: use a number of seconds")
