"""Measures singletons and ``healing=True``, with real processes and a real nats-server.

A `fleet` is a server with some `member` processes, which host the `agents`. The modules `exact`, `shop`, `takeover`
and `healing` cause faults in a fleet, and return each measurement as a `figure` with its limit. `versions` compares
the speed of a singleton with an earlier version.
"""
