"""Three hosts and a cluster of three nats-servers under network faults, with a checker for the recorded history.

`run` builds the network (`network`), starts the servers (`servers`) and causes the `faults`. Each `host` process runs
the `agents` and the `workloads`, and writes every call to the `history`. Afterwards, `promises` checks the history,
`figures` measures its pauses, `terms` measures the singleton's terms, and `report` prints the results.
"""
