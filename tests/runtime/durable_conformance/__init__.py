"""Checks six promises for every kind of work, in one table.

`kinds` defines the rows, `columns` the routine events, and `entries` the cells that differ from their column's expected
outcome. `middleware_columns` adds two columns, and `middleware_kinds` their further rows.
`test_table` runs the cells, and `test_mechanisms` proves that each column can fail. To print the table, run
``python -m tests.runtime.durable_conformance``.

The other tests use `shop` to check the options and the exact attempts of durable event handlers in each kind of agent.
"""
