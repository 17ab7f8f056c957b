"""Run one application through a month of operations. Start it with ``python -m bench.endurance.month``.

`first_release` and `later_releases` are the application, which calls the `bank`. Its clients are `customers`, `labels`
and `photos`. `schedule` puts the events in order, including the `drills`, and `operations` runs the documented commands
for each event. `audit`, `calls` and `growth` evaluate the `records` and the output of `statement` and `inventory`.
"""
