"""Runnable examples for agentbus. README.md in this folder describes each of them."""

from . import _moved

_moved.install()
