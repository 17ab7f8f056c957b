"""How soon monitoring names the cause of an incident, whether it stays quiet without one, and what it costs."""
