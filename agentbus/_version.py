"""The version of agentbus, in a module that imports nothing."""

__version__ = "0.6.0"
