"""The conditions that protect durable turns in rare situations."""
