"""Couriers bid for the same forty jobs under cooperative, competitive and hybrid policies.

Eight couriers bid for forty jobs a day. Each job has a value for its sender, and a different cost for each courier. The
lowest bid wins. One decorator sets a courier's policy. A cooperative courier bids its cost, a competitive courier adds
a markup of 10 to 115%, and a hybrid courier adds a part of that markup.

With markups, a job can go to a courier with a higher cost, or remain undone although it is worth its cost. The program
reports this waste and each courier's earnings in euros, and compares them with the optimal plan for the day::

    python -m examples.couriers
    python -m examples.couriers --days 50 --seed 7 --svg couriers.svg
"""
