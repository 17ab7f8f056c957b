"""The implementation of ``agentbus dead``."""
