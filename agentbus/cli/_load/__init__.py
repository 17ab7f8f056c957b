"""The implementation of ``agentbus load``."""
