"""The implementation of ``agentbus audit``."""
