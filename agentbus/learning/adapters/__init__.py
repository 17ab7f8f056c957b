"""Models of scikit-learn and torch as learners. Importing it imports neither library.

* learners: `SklearnLearner`, `TorchLearner`
* a model's weights, for `Federation` and for learners of your own: `get_weights`, `set_weights`
* a model of scikit-learn that has weights before it has seen data: `prepared`
"""

from __future__ import annotations

from ._model_weights import get_weights, set_weights
from ._pytorch import TorchLearner
from ._sklearn import SklearnLearner, prepared

__all__ = ["SklearnLearner", "TorchLearner", "get_weights", "prepared", "set_weights"]
