"""Hyperparameter tuning with Optuna, on worker agents. It needs `pip install optuna`.

`tune` gets a trial from `study.ask`, sends it to a worker with `request`, and reports the result with `study.tell`. The
workers therefore need neither Optuna nor a shared database. Each worker gets one trial at a time. If a worker is
killed, its request fails after about three seconds, and its trial goes to another worker. `tune` also works with a real
node. This example uses a simulation only because a worker is easy to kill there.

* A trial is moved only once, because the trial itself may kill its workers, for example by using too much memory.
* `tune` stops using a worker after any retryable error, including a timeout or a lost broker connection. Set
  `timeout_s` higher than the duration of your longest trial.
* If `tune` is interrupted or has no worker left, Optuna gets no result for the unfinished trials. In a stored study,
  these trials keep the state `RUNNING`.
"""

import asyncio

import optuna

from agentbus import Agent, AgentBusError, Context, Message, Node, rpc
from agentbus.testing import Simulation


class Trial(Message, package="tuning"):
    x: float


class Score(Message, package="tuning"):
    loss: float


class Trainer(Agent):
    @rpc(Trial, Score)
    async def train(self, trial: Trial, ctx: Context) -> Score:
        await asyncio.sleep(10)  # stands for `await ctx.work(train_model, trial.x)`
        return Score(loss=(trial.x - 2) ** 2)


async def tune(node: Node, study: optuna.Study, workers: set[str], count: int) -> None:
    todo: list[optuna.Trial | None] = [None] * count  # None stands for a new trial

    async def feed(worker: str) -> None:
        while todo:
            trial = todo.pop() or study.ask()
            job = Trial(x=trial.suggest_float("x", -10, 10))
            try:
                score = await node.request(Trainer.train, job, to=worker, timeout_s=3600)
                study.tell(trial, score.loss)
            except AgentBusError as error:
                if error.retryable and "moved" not in trial.user_attrs:  # the worker is gone
                    trial.set_user_attr("moved", True)
                    todo.append(trial)
                    workers.remove(worker)
                    return
                study.tell(trial, state=optuna.trial.TrialState.FAIL)

    while todo:
        if not workers:
            raise RuntimeError(f"No worker is left for the last {len(todo)} trials.")
        await asyncio.gather(*map(feed, sorted(workers)))


async def tuning(sim: Simulation) -> None:
    for name in ("a", "b", "c"):
        await sim.node(name, agents={name: Trainer()})
    asyncio.get_running_loop().call_later(25, sim.crash, "b")  # during its third trial
    study, workers = optuna.create_study(), {"a", "b", "c"}
    await tune(await sim.node("tuner"), study, workers, 20)
    complete = sum(trial.state.name == "COMPLETE" for trial in study.trials)
    print(f"{complete} trials are complete. The remaining workers are {sorted(workers)}.")


if __name__ == "__main__":
    Simulation().run(tuning)
