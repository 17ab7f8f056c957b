"""The implementation of ``agentbus tap``."""
