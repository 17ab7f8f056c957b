"""Twelve gateways share their counts of failed logins, and block a password guesser that none could detect alone."""
