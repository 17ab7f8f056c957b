"""Learners that train one model to read handwritten digits, each from its own images."""

__all__: list[str] = []
