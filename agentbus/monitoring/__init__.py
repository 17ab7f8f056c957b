"""Monitoring of a running network."""

__all__: list[str] = []
