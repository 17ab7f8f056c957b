"""The implementation of ``agentbus ps``."""
