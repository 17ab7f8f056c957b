"""Alarms on the metrics of each node, and the incidents on which the nodes agree by gossip. Start at `_service`."""
