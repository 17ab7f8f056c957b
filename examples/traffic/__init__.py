"""Crossings choose their green phases by max-pressure. SUMO simulates a grid from A0 to D3, or your own network."""
