"""The API for writing agents: decorators, `Agent`, `Context`, bidding policies, middleware and supervision."""

__all__: list[str] = []
