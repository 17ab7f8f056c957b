"""The implementation of ``agentbus types``."""
