"""Read the state of a running realm from outside. The commands and the dashboard share this code.

* `_queries` sends requests and collects replies as a plain NATS client.
* `_discovery` parses the replies to ``$SRV`` requests.
* `_cluster_state` reads the servers, and the replicas of the realm's streams.
* `_chain_search` and `_cause_tree` find and arrange the causes of a message.
* `_approvals`, `_dead_letters` and `_healing_log` read what their names say.
"""
