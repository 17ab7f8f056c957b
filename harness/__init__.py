"""Real servers, fault injection and waits, for the tests and the benchmarks. agentbus never imports this package.

* `nats_server` reserves ports, and runs a nats-server that you can configure, pause, kill and restart.
* `realm_servers` and `machine_fleet` run a realm with identities, from the operator's folder or from machine files.
* `site_network` runs a hub and its sites, with uplinks that you can cut.
* `shaped_line` relays connections with a limited rate and a delay.
* `damaged_stores` and `slow_disk` inject disk faults.
* `local_chain` runs an EVM chain that can lose requests, and `nginx` runs a reverse proxy for gateways.
* `postgres` runs a PostgreSQL server that you can stop and start again.
* `waiting` waits for a condition, and `folders` reads a folder while a server changes it.

The tests of the core run in environments with few packages. This file therefore imports nothing, and a module that
these tests use must not import pytest or a large library.
"""
