"""Writing agents: decorators, `Agent`, `Context` and its verbs, bidding policies, middleware, supervision."""

__all__: list[str] = []
