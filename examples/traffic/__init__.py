"""Sixteen crossings choose their own green phases by max-pressure, in a town that SUMO simulates.

The program prints the mean delay of a vehicle, and compares it with SUMO's fixed plan and its actuated signals. The
crossings are named A0 to D3::

    python -m examples.traffic --runs 3 --svg traffic.svg
    python -m examples.traffic --fail B1 --fail-sensors C2
"""
