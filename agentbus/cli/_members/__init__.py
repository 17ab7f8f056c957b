"""The implementation of ``agentbus members``."""
