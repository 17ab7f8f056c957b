"""Read the state of a running realm from outside. The commands and the dashboard share this code.

* `_queries` sends requests and collects replies as a plain NATS client.
* `_discovery` parses the replies to ``$SRV`` requests.
* `_broker_observer` reads the broker with `_cluster_state`, `_durable_names`, `_entities` and `_uplinks`.
* `_problem_definitions` defines all problems, `_problem_collector` gathers them from their sources, and
  `_problem_tracking` groups them by their causes.
* `_chain_search` and `_cause_tree` find and arrange the causes of a message.
* `_approvals`, `_dead_letters` and `_healing_log` read what their names say.

``make reference`` generates the alert rules from `_problem_definitions`.

Where to look:

* How does the dashboard list and find turns without reading all journals? `_turn_index` keeps a summary of each turn.
  `_timelines` and `_operations` serve both the commands and the dashboard.
* Where do the commands and the dashboard get their problems? `_problem_collector` calls the sources, and
  `runtime/_store_reporter` reports a server's lack of disk space or its damaged store.
"""
