"""Federated learning: many agents (learners) train one model on their own data, with or without a coordinator.

* Learners: `Learner`, `Plan`, `Update`, `NamedWeights`
* Training with a coordinator: `Federation`, whose results are `Done`, `Evaluated` and `Evaluation`
* Saved runs: `list_runs`, `drop_run`, `SavedRun`
* Training without a coordinator: `Gossip`, with the topologies `ring`, `exponential`, `complete`, `links`
* Aggregation rules: `mean`, `median`, `trimmed_mean`, `multi_krum`, `clipped`
* Server optimizers: `momentum`, `adam`
* Compression of updates: `top_k`, `eight_bit`
* Secure aggregation and differential privacy: `masks`, `homomorphic`, `noise`, `noisy_gradients`, `epsilon`

Needs the extra ``learning``: ``pip install "agentbus-network[learning]"``.

`_federation_coordinator` runs the rounds, and `standby/` provides its failover. `gossiping/` learns without a
coordinator.
"""

from __future__ import annotations

from ..errors import ConfigurationError

try:
    import numpy as _  # noqa: F401
except ModuleNotFoundError:
    raise ConfigurationError('learning needs numpy: pip install "agentbus-network[learning]"') from None

from ._aggregation_rules import clipped, mean, median, multi_krum, trimmed_mean
from ._federation_coordinator import Federation
from ._learner import Learner
from ._list_and_drop_runs import SavedRun, drop_run, list_runs
from ._model import Done, Evaluated, Evaluation, Plan, Update
from ._server_optimizers import adam, momentum
from ._update_compression import eight_bit, top_k
from ._weight_layout import NamedWeights
from ._weight_serialization import Weights
from .gossiping import Gossip, complete, exponential, links, ring
from .privacy._epsilon_accounting import epsilon, sigma_for
from .privacy._gaussian_noise import noise, noisy_gradients
from .privacy.homomorphic import homomorphic
from .privacy.masks import masks

__all__ = [
    "Done",
    "Evaluated",
    "Evaluation",
    "Federation",
    "Gossip",
    "Learner",
    "NamedWeights",
    "Plan",
    "SavedRun",
    "Update",
    "Weights",
    "adam",
    "clipped",
    "complete",
    "drop_run",
    "eight_bit",
    "epsilon",
    "exponential",
    "homomorphic",
    "links",
    "list_runs",
    "masks",
    "mean",
    "median",
    "momentum",
    "multi_krum",
    "noise",
    "noisy_gradients",
    "ring",
    "sigma_for",
    "top_k",
    "trimmed_mean",
]
