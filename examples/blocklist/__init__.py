"""Twelve gateways share their counts of failed logins, and block a password guesser that none could detect alone.

Three gateways lie to get an innocent address blocked. The program prints how soon the guesser is blocked everywhere,
and compares the result with gateways that share nothing::

    python -m examples.blocklist
    python -m examples.blocklist --spread 5
"""
