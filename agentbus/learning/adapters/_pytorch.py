"""The adapter for PyTorch. It does not import torch, because the model provides every tensor method that it needs."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import numpy as np

from ...errors import ConfigurationError
from .._learner import Learner
from .._model import Plan, Update
from .._weight_layout import ModelLayout, NamedWeights, arrange
from .._weight_serialization import Array, Weights

type Function = Callable[[Any, Plan], Mapping[str, float] | None]
"""Receives the module and the plan, and may return metrics by name."""


class TorchLearner(Learner):
    """Trains a `torch.nn.Module` with a function that you write.

    Parameters are trained if they require a gradient, and otherwise frozen (see `NamedWeights`). Floating-point buffers
    are statistics, and integer and boolean buffers are counters.

    The module keeps its device and its data types. Types that numpy lacks, such as `bfloat16`, are sent as `float32`.
    For FedProx, add ``plan["mu"] / 2`` times the squared distance from the round's initial parameters to the loss.

    Every buffer in the `state_dict` is sent, and must be finite. Register a buffer with ``persistent=False`` if it is
    large and constant, or if it holds ``-inf``, as an attention mask may. A tied tensor is sent once for each of its
    names, and counts that often towards a clipping norm. Every entry must convert to numpy, so a quantized module needs
    your own `Learner` that selects the trained tensors.

    For LoRA, every machine loads the pretrained model, and only the LoRA matrices and the head are sent. In
    ``examples/lora.py``, these are 37,634 of MiniLM's 22.75 million parameters. Seed the generator before you load the
    model, because a frozen layer that the checkpoint lacks must be equal on every machine.

    Args:
        model: this learner's own module, on its training device.
        train: ``train(model, plan)`` trains the module in place, and may return metrics.
        samples: As for `Update`.
        evaluate: ``evaluate(model, plan)`` returns metrics without training.
    """

    def __init__(
        self,
        model: Any,
        train: Function,
        *,
        samples: int,
        evaluate: Function | None = None,
        federation: str = "default",
    ) -> None:
        self.federation = federation
        self.model = model
        self._train, self._evaluate, self._samples = train, evaluate, samples

    def local_weights(self) -> Weights:
        """See `Learner.local_weights`."""
        return read(self.model)

    def fit(self, weights: Weights, plan: Plan) -> Update:
        """Train these weights, with the module in training mode."""
        write(self.model, weights)
        self.model.train()
        metrics = self._train(self.model, plan)
        return Update(self._result(weights), samples=self._samples, metrics={} if metrics is None else metrics)

    def evaluate(self, weights: Weights, plan: Plan) -> Mapping[str, float]:
        """Return the metrics of these weights, with the module in evaluation mode."""
        if self._evaluate is None:
            return {}
        write(self.model, weights)
        self.model.eval()
        metrics = self._evaluate(self.model, plan)
        return {} if metrics is None else metrics

    def _can_evaluate(self) -> bool:
        return self._evaluate is not None or type(self).evaluate is not TorchLearner.evaluate

    def _result(self, given: Weights) -> list[Array]:
        """Read the module. A frozen array that the module has only rounded, to bfloat16 say, is returned as given."""
        found = read(self.model)
        layout = ModelLayout.of(found)
        before, tensors = layout.arrange(given), list(self.model.state_dict().values())
        for place in layout.changed(before, found):
            if np.array_equal(_array(tensors[place].new_tensor(before[place])), found[place]):
                found[place] = before[place]
        return found


def read(model: Any) -> list[Array]:
    """Copy the tensors of the module's `state_dict`. Types that numpy lacks, such as bfloat16, become float32."""
    state = {name: _array(tensor) for name, tensor in _tensors(model).items()}
    # Tied weights appear in the state under each of their names.
    frozen = [name for name, each in model.named_parameters(remove_duplicate=False) if not each.requires_grad]
    buffers = [name for name, _ in model.named_buffers(remove_duplicate=False) if name in state]
    return NamedWeights(
        state,
        statistics=[name for name in buffers if state[name].dtype.kind in "fc"],
        frozen=[name for name in frozen if name in state],
    )


def write(model: Any, weights: Weights) -> None:
    """Load these weights into the module, by name if they have names. Raises `ConfigurationError` if they differ."""
    state = _tensors(model)
    try:
        weights = arrange(weights, list(state))
    except ValueError as error:
        raise ConfigurationError(f"The weights do not fit {type(model).__name__}: {error}") from None
    need, have = [tuple(tensor.shape) for tensor in state.values()], [each.shape for each in weights]
    if need != have:
        raise ConfigurationError(f"{type(model).__name__} has weights of the shapes {need}, not {have}")
    new = {name: tensor.new_tensor(each) for (name, tensor), each in zip(state.items(), weights, strict=True)}
    model.load_state_dict(new)


def _tensors(model: Any) -> dict[str, Any]:
    state: dict[str, Any] = model.state_dict()
    for name, value in state.items():
        if not hasattr(value, "new_tensor"):
            raise ConfigurationError(
                f"The entry {name!r} in the state of {type(model).__name__} is not a tensor. "
                "Write a Learner that selects the tensors and returns them as NamedWeights."
            )
    return state


def _array(tensor: Any) -> Array:
    here = tensor.cpu()
    try:
        return here.numpy().copy()
    except TypeError:
        return here.float().numpy()
