"""The implementation of ``agentbus heal``."""
