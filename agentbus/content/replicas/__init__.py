"""Keeps as many copies of content as ``put(replicas=...)`` asked for, each in another store.

`machine` decides: which stores are there, what they keep, and who has copies made or lets them go. `shelf` is where
copies are in the own store, and `service` joins both to the bus.
"""

from ._service import Replicas

__all__ = ["Replicas"]
