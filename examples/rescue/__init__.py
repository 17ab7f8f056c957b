"""Eight drones search for a missing person, and share their tracks over a radio that loses messages."""
