"""The implementation of ``agentbus realm``."""
