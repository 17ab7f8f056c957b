"""Language models that several nodes share: one hosts the model, and others ask it by its name.

* `HostedModel`: the behaviors by which a model answers other agents
* `SharedModel`: such a model, as a turn of another agent asks it
"""

from __future__ import annotations

from ._client import SharedModel
from ._host import HostedModel

__all__ = ["HostedModel", "SharedModel"]
