"""The conditions that protect the data of entities in rare situations."""
