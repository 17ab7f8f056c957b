"""The conditions that protect the data of singletons in rare situations."""
