"""The implementation of ``agentbus why``."""
