"""Vans bid for pickups that are called in during the day, and trade the stops that they have not begun.

PyVRP plans the orders that are known in the morning. The program prints the length of the routes with and without
trade, and compares it with a plan that knows all orders in advance::

    python -m examples.deliveries --breakdown --svg deliveries.svg
    python -m examples.deliveries --instance RC208.vrp --best 776.1 --runs 10
"""
