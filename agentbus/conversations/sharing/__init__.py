"""Shares a language model between nodes. One node hosts the model, and other nodes call it by name.

* `HostedModel` has the handlers with which a model answers other agents.
* `SharedModel` calls such a model from a turn of another agent.
"""

from __future__ import annotations

from ._model_host_agent import HostedModel
from ._remote_model import SharedModel

__all__ = ["HostedModel", "SharedModel"]
