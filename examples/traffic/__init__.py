"""Sixteen crossings, A0 to D3, choose their own green phases by max-pressure, in a town that SUMO simulates."""
