"""Start one call of `Federation.rounds` from the saved run, and save its rounds."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from ..errors import ContentNotFound
from ._run_identity import RunIdentity
from ._training_state import GlobalModel, Stage, TrainingState
from ._weight_serialization import Array
from .privacy._epsilon_accounting import Account, latest
from .standby import CoordinatorFailover, Saved

if TYPE_CHECKING:
    from structlog.typing import FilteringBoundLogger

type Recall = Callable[[RunIdentity, int], Awaitable[tuple[int, list[Array]] | None]]
"""Asks the learners for the last round and the shared arrays of a saved run, given its identity and its number."""


class RunCheckpoints:
    """Loads and saves the state of one call of `Federation.rounds`.

    Args:
        training: the state of the federation, which this class updates.
        stage: the call.
        post: stores the records, and elects the coordinator.
        recall: fetches lost weights from the learners.
        log: receives the warnings.
        new_id: identifies the training, if this call starts a new training.
    """

    def __init__(
        self,
        training: TrainingState,
        stage: Stage,
        post: CoordinatorFailover,
        recall: Recall,
        log: FilteringBoundLogger,
        new_id: int,
    ) -> None:
        self._training = training
        self._stage = stage
        self._post = post
        self._recall = recall
        self._log = log
        self._new_id = new_id
        self._before = training.model
        self._ahead = training.is_ahead(stage)
        self._relate = partial(training.relate, stage)

    async def resume(self) -> bool:
        """Wait for the lease, and load the model into the training. Return False if the call is already complete.

        Raises:
            ConfigurationError: the saved run differs from this program.
            Conflict: another coordinator has taken over.
        """
        training, post = self._training, self._post
        while True:
            try:
                saved = await post.take(self._relate, partial(training.check_stand_by, self._stage))
                model = await self._load(saved)
            except ContentNotFound:
                await self._repair()
            else:
                break
        record = post.record
        if not training.joined and model.identity.start_hash != training.start.identity.start_hash:
            self._log.warning("the start weights differ from the saved run's, which continues with its own weights")
        await self._load_account(model.identity.training)
        later = model.identity.call_count > self._stage.place + 1
        if later and not self._stage.place:
            self._log.warning(
                "skips the calls of rounds that the saved run has completed", calls=model.identity.call_count - 1
            )
        if later or record.finished:
            training.advance(self._stage, model, ended=True)
            return False
        if training.is_foreign(record):
            await self._replace_foreign()
        call = self._stage.call._replace(rounds=model.number)  # it is new if the last call has left its loop
        model = replace(model, identity=model.identity.with_call(self._stage.place, call))
        training.claim(model)
        if model.number:
            self._log.warning("continues a run that was not finished", after=model.number)
            training.advance(self._stage, model, ended=False)
        if training.account is not None:
            await post.save_account(training.account)  # from here on, a former coordinator cannot release a model
        if model.identity != record.identity:
            await self._save_start(model)
        return True

    async def _load(self, saved: Saved | None) -> GlobalModel:
        """Return the model that the call starts with. Raises `ContentNotFound` if its frozen arrays are lost."""
        if saved is None:  # another training may have overwritten the run that an earlier call has loaded
            return self._before if self._ahead else self._fresh()
        if saved.identity is None:
            return self._training.upgraded(saved, self._fresh())
        model = await self._with_frozen(saved)
        if model is None:
            raise ContentNotFound("the frozen arrays of the saved run are lost")
        return model

    async def _with_frozen(self, saved: Saved) -> GlobalModel | None:
        assert saved.identity is not None
        own = [self._training.model.weights[place] for place in saved.identity.layout.frozen]
        return self._training.restored(saved, own) or self._training.restored(saved, await self._post.frozen())

    def _fresh(self) -> GlobalModel:
        """Return the model before the call's first round."""
        record, before = self._post.record, self._before
        # A model that was released before the first round was saved still counts towards the same account.
        inherited = record.training if record.account is not None else 0
        training = self._training.joined or inherited or before.identity.training or self._new_id
        identity = replace(before.identity, training=training).with_call(self._stage.place, self._stage.call)
        return replace(before, number=0, identity=identity)

    async def _load_account(self, training: int) -> None:
        own, record = self._training.account, self._post.record
        if own is None:
            return
        known = latest(training, [own if own.training else replace(own, training=training), record.account])
        found = await self._post.account(known)
        # The divisor belongs to the settings, which may change as long as no round is saved.
        changed = record.identity is not None and record.identity.settings != self._before.identity.settings
        self._training.account = replace(found, learners=0) if changed else found

    async def _replace_foreign(self) -> None:
        """Prepare to overwrite the interrupted run of another training. The models that it has released still count."""
        training, record = self._training, self._post.record
        training.stored_frozen = (0, b"")
        if record.has_progress:
            self._log.warning("replaces an interrupted run from another start of this program", after=record.number)
        if training.account is not None and record.account is not None:
            for release in (await self._post.account(record.account)).releases:
                training.account = training.account.plus(release)

    async def _repair(self) -> None:
        """Replace a record whose weights were lost with their machine."""
        post, record = self._post, self._post.record
        await post.reopen()
        model = None
        if record.identity is not None and (found := await self._recall(record.identity, record.run)) is not None:
            model = await self._recalled(record.identity, record.number, *found)
        if model is None:
            self._log.warning("the saved weights are lost and no learner has them, so the run starts again")
            model = self._fresh()
        else:
            self._log.warning(
                "the saved weights are lost, so the run continues with the learners' copy and a new server optimizer",
                after=model.number,
            )
        await self._load_account(model.identity.training)
        await self._save_start(model)

    async def _recalled(
        self, identity: RunIdentity, saved: int, number: int, shared: list[Array]
    ) -> GlobalModel | None:
        if identity.call_count == self._stage.place + 1 and number > self._stage.rounds:
            return None
        calls = (*identity.calls[:-1], identity.calls[-1]._replace(rounds=number))
        identity = replace(identity, calls=calls, rounds=identity.rounds - saved + number)
        model = GlobalModel(number, identity.layout.merge(shared, self._training.start.weights), (), identity)
        with suppress(ContentNotFound):
            return await self._with_frozen(model.saved(None))
        return None

    # -- saving --------------------------------------------------------------------------------------------------------

    async def _save_start(self, model: GlobalModel) -> None:
        if model.number or model.identity.call_count > 1:
            await self.save(model)
            await self._post.flush()
        else:  # the program itself has the weights
            await self._post.save(Saved(0, [], identity=model.identity, account=self._training.account))

    async def count(self, account: Account) -> None:
        """Store an account that includes a new model. The model must not be sent before this method returns."""
        await self._post.save_account(account)
        self._training.account = account

    async def save(self, model: GlobalModel, *, finished: bool = False) -> None:
        """Store the model after a round. Raises `Conflict` if another coordinator has taken over."""
        identity, training = model.identity, self._training
        if model.layout.frozen and training.stored_frozen != (identity.training, identity.frozen_hash):
            await self._post.save_frozen([model.weights[place] for place in model.layout.frozen])
            training.stored_frozen = identity.training, identity.frozen_hash
        saved = model.saved(training.account, finished=finished)
        await (self._post.finish(saved) if finished else self._post.save(saved))
