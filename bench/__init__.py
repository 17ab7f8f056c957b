"""Comparisons with other tools, and a load test for your own server.

* ``python -m bench`` runs the comparisons. `frame` defines a figure and runs its rounds, and `figures` has a module for
  each figure. The measured code is in `sides`, and `child` runs it in separate processes. `table`, `document` and
  `plot` report the results.
* ``python -m bench.load`` runs the load test.

The agentbus package never imports this package.
"""
