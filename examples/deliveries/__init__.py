"""Vans bid for pickups that are called in during the day, and trade the stops that they have not begun."""
