"""Real PyTorch modules learn in a federation. `make torch` runs these tests, because torch is large."""

import re
from collections import OrderedDict
from pathlib import Path

import numpy as np
import pytest
import torch
from torch import nn

from agentbus.demos.learn import _digits_dataset as digits
from agentbus.errors import ConfigurationError
from agentbus.learning import (
    Federation,
    Gossip,
    Plan,
    adam,
    clipped,
    eight_bit,
    homomorphic,
    masks,
    mean,
    median,
    momentum,
    multi_krum,
    noise,
    top_k,
    trimmed_mean,
)
from agentbus.learning.adapters import TorchLearner, get_weights, set_weights
from agentbus.membership import Membership, local
from agentbus.testing import Simulation

GUIDE = Path(__file__).parents[2] / "docs" / "guides" / "learning.md"
DEVICES = ["cpu", *(["cuda"] if torch.cuda.is_available() else [])]


def network():
    torch.manual_seed(1)
    return nn.Sequential(nn.Linear(2, 8), nn.BatchNorm1d(8), nn.Tanh(), nn.Linear(8, 1))


def halves(count, device="cpu"):
    """Points of a square, and whether they are in its upper half."""
    x = torch.rand(count, 2, generator=torch.Generator().manual_seed(count)) * 2 - 1
    return x.to(device), (x[:, 1:] > 0).float().to(device)


@pytest.mark.parametrize("device", DEVICES)
@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16, torch.float32, torch.float64, torch.complex64])
def test_weights_return_to_their_types_and_devices(device, dtype):
    module = nn.Sequential(nn.Linear(2, 3, dtype=dtype), nn.BatchNorm1d(3)).to(device)
    before = {name: (each.clone(), each.data_ptr()) for name, each in module.state_dict().items()}
    weights = get_weights(module)
    assert [each.shape for each in weights] == [(3, 2), (3,), (3,), (3,), (3,), (3,), ()]
    set_weights(module, [each + 1 for each in weights])
    for name, after in module.state_dict().items():
        tensor, place = before[name]
        assert after.dtype == tensor.dtype
        assert after.data_ptr() == place  # an optimizer that has the parameters goes on with them
        assert torch.equal(after, (tensor.cpu().to(torch.promote_types(tensor.dtype, torch.float32)) + 1).to(after))
    assert module[1].num_batches_tracked == 1


def test_weights_are_a_copy():
    module = network()
    weights = get_weights(module)
    set_weights(module, [each + 1 for each in weights])
    assert np.array_equal(get_weights(module)[0], weights[0] + 1)


def test_weights_of_another_module_are_refused():
    with pytest.raises(ConfigurationError, match=r"Linear has weights of the shapes \[\(1, 2\), \(1,\)\], not \[\(2,"):
        set_weights(nn.Linear(2, 1), [np.zeros(2), np.zeros(1)])


@pytest.mark.parametrize("device", DEVICES)
def test_learners_train_one_network(device):
    def learner(count):
        x, y = halves(count, device)

        def train(model, plan):
            assert model.training
            optimizer = torch.optim.Adam(model.parameters(), lr=0.02)
            for _ in range(plan["epochs"]):
                optimizer.zero_grad()
                loss = nn.functional.binary_cross_entropy_with_logits(model(x), y)
                loss.backward()
                optimizer.step()
            return {"loss": loss.item()}

        def evaluate(model, plan):
            assert not model.training
            return {"accuracy": ((model(x) > 0) == (y > 0)).float().mean().item()}

        return TorchLearner(network().to(device), train, samples=count, evaluate=evaluate, federation="halves")

    async def scenario(sim):
        for count in (60, 80, 100):
            await sim.node(f"c{count}", agents=[learner(count)])
        federation = Federation(await sim.node("coordinator"), get_weights(network()), name="halves")
        return [done async for done in federation.rounds(20, epochs=10)], federation.weights

    rounds, weights = Simulation(seed=1).run(scenario)
    assert {done.counted for done in rounds} == {("c100", "c60", "c80")}
    assert rounds[-1].metrics["loss"] < rounds[0].metrics["loss"] / 2
    assert rounds[-1].evaluation["accuracy"] > 0.95
    model = network()
    set_weights(model, weights)
    x, y = halves(200)
    assert ((model.eval()(x) > 0) == (y > 0)).float().mean() > 0.95


def test_learner_needs_no_metrics():
    learner = TorchLearner(nn.Linear(1, 1), lambda model, plan: None, samples=3)
    update = learner.fit([np.ones((1, 1)), np.ones(1)], Plan({}))
    assert (update.samples, update.metrics, learner.evaluate(update.weights, Plan({}))) == (3, {}, {})


def test_the_code_of_the_guide_runs():
    [block] = re.findall(r"^```py\n(.*?)^```$", GUIDE.read_text(), re.DOTALL | re.MULTILINE)
    names = {}
    exec(compile(block, str(GUIDE), "exec"), names)
    update = names["learner"].fit(names["start"], Plan({"epochs": 300}))
    assert update.samples == 100
    assert update.metrics["loss"] < 0.01


def test_kinds_come_from_the_module_also_for_tied_weights():
    module = nn.Sequential(nn.Linear(2, 2, bias=False), nn.Linear(2, 2), nn.BatchNorm1d(2, affine=False))
    module[1].weight = module[0].weight.requires_grad_(False)
    module.register_buffer("mask", torch.ones(2), persistent=False)
    weights = get_weights(module)
    assert dict(zip(weights.names, weights.kinds, strict=True)) == {
        "0.weight": "frozen",
        "1.weight": "frozen",
        "1.bias": "trained",
        "2.running_mean": "statistic",
        "2.running_var": "statistic",
        "2.num_batches_tracked": "counter",
    }


def two_layers(order):
    return nn.Sequential(OrderedDict((name, nn.Linear(1, 1, bias=False)) for name in order))


def test_layers_in_another_order_are_matched_by_name():
    def train(model, plan):
        with torch.no_grad():
            model.a.weight += 1
            model.b.weight *= 2

    async def scenario(sim):
        for order in ("ab", "ba"):
            await sim.node(order, agents=[TorchLearner(two_layers(order), train, samples=1)])
        model = two_layers("ab")
        set_weights(model, [np.full((1, 1), 10.0), np.full((1, 1), 100.0)])
        federation = Federation(await sim.node("coordinator"), get_weights(model))
        assert [done.counted async for done in federation.rounds(2)] == [("ab", "ba")] * 2
        return federation.weights

    result = two_layers("ba")
    set_weights(nn.DataParallel(result), Simulation(seed=1).run(scenario))
    assert (result.a.weight.item(), result.b.weight.item()) == (12, 400)
    with pytest.raises(ConfigurationError, match="another order"):
        set_weights(two_layers("cb"), get_weights(result))


def test_frozen_array_is_not_changed_by_a_module_with_fewer_bits():
    start = get_weights(nn.Linear(3, 3).requires_grad_(False))
    learner = TorchLearner(nn.Linear(3, 3, dtype=torch.bfloat16).requires_grad_(False), lambda *_: None, samples=1)
    assert np.array_equal(learner.fit(start, Plan({})).weights[0], start[0])


LEARNERS = 5
ROUNDS = 20
OPTIONS = {
    "mean": lambda: {"rule": mean()},
    "median": lambda: {"rule": median()},
    "trimmed_mean": lambda: {"rule": trimmed_mean(0.2)},
    "multi_krum": lambda: {"rule": multi_krum(1)},
    "clipped": lambda: {"rule": clipped(1.0)},
    "momentum": lambda: {"server": momentum(0.9)},
    "adam": lambda: {"server": adam(0.01)},
    "top_k": lambda: {"compress": top_k(0.05)},
    "eight_bit": lambda: {"compress": eight_bit()},
    "masks": lambda: {"privacy": masks(threshold=3)},
    "homomorphic": lambda: {"privacy": homomorphic()},
    "noise": lambda: {"privacy": noise(sigma=0.02, clip=1.0, seed=1)},
    "masks+noise": lambda: {"privacy": [masks(threshold=3), noise(sigma=0.02, clip=1.0, seed=1)]},
}
NORMS = {"BatchNorm": nn.BatchNorm2d, "GroupNorm": lambda channels: nn.GroupNorm(2, channels)}


@pytest.fixture(autouse=True, scope="module")
def one_thread():
    """Small tensors are fastest in one thread, and the results do not depend on the machine's cores."""
    before = torch.get_num_threads()
    torch.set_num_threads(1)
    yield
    torch.set_num_threads(before)


def cnn(norm):
    torch.manual_seed(1)
    first = nn.Conv2d(1, 8, 3, padding=1), NORMS[norm](8), nn.ReLU()
    second = nn.Conv2d(8, 16, 3, stride=2, padding=1), NORMS[norm](16), nn.ReLU()
    return nn.Sequential(nn.Unflatten(1, (1, 8, 8)), *first, *second, nn.Flatten(), nn.Linear(256, 10))


def accuracy(model, images):
    with torch.no_grad():
        return (model.eval()(torch.tensor(images.x)).argmax(1) == torch.tensor(images.y)).float().mean().item()


def digit_learners(norm, training, tests):
    def learner(images):
        batches = list(zip(torch.tensor(images.x).split(32), torch.tensor(images.y).split(32), strict=True))

        def train(model, plan):
            optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
            for x, y in batches:
                optimizer.zero_grad()
                nn.functional.cross_entropy(model(x), y).backward()
                optimizer.step()

        def evaluate(model, plan):
            return {"accuracy": accuracy(model, tests)} if plan.number == ROUNDS else {}

        return TorchLearner(cnn(norm), train, samples=len(images.y), evaluate=evaluate)

    return {f"c{number}": learner(images) for number, images in enumerate(digits.parts(training, LEARNERS))}


def federated_accuracy(norm, option):
    """The accuracy at the learners, which is also that of the published model unless the statistics stay local."""
    training, tests = digits.load()

    async def scenario(sim):
        await sim.node("learners", agents=digit_learners(norm, training, tests))
        model = cnn(norm)
        federation = Federation(await sim.node("coordinator"), get_weights(model), enough=LEARNERS, **OPTIONS[option]())
        async for done in federation.rounds(ROUNDS):
            assert len(done.counted) == LEARNERS - (option == "multi_krum")
            set_weights(model, federation.weights)
            assert all((each >= 0).all() for name, each in model.named_buffers() if name.endswith("running_var"))
        if "noise" in option:
            assert all(map(torch.equal, model.buffers(), cnn(norm).buffers(), strict=False))
        else:
            assert accuracy(model, tests) == pytest.approx(done.evaluation["accuracy"])
        return done.evaluation["accuracy"]

    return Simulation(seed=1).run(scenario)


def gossip_accuracy(norm):
    training, tests = digits.load()

    async def scenario(sim):
        model = cnn(norm)
        for name, learner in digit_learners(norm, training, tests).items():
            peer = Gossip(learner, get_weights(model), rounds=ROUNDS, enough=LEARNERS)
            await sim.node(name, agents=[Membership(local()), peer])
        set_weights(model, await peer.finished())
        return accuracy(model, tests)

    return Simulation(seed=1).run(scenario)


@pytest.mark.parametrize("option", [*OPTIONS, "gossip"])
def test_batch_norm_learns_the_digits_as_well_as_group_norm(option):
    batch, group = (gossip_accuracy(norm) if option == "gossip" else federated_accuracy(norm, option) for norm in NORMS)
    print(f"{option}: BatchNorm {batch:.3f}, GroupNorm {group:.3f}")  # noqa: T201
    assert min(batch, group) > 0.9
    assert batch == pytest.approx(group, abs=0.03)
