"""Four districts learn a model together, try it on their own data, and vote on whether to use it."""
