"""The implementation of ``agentbus session``."""
