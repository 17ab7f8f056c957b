"""The wire form of a signal. It is separate from `_codec`, so that only a program with signals imports it."""

from ..wire.v1.signals_pb2 import TurnSignal

__all__ = ["TurnSignal"]
