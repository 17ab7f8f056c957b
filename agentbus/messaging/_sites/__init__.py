"""Describes a hub and its sites, which are remote locations with their own NATS server.

A site is a NATS leaf node with its own JetStream domain, and nats-server copies the events between the hub and the
sites. `_site_streams` defines the streams, `_site_server_config` configures the servers, and
`storage/_bucket_placement` decides where a bucket is stored. In a realm with identities,
`security/realm/_site_permissions` limits which messages may cross the uplink, which is the connection between a site
and the hub. `messaging/_durable/_skipped_copies` copies the events that nats-server skips after a place has started
from a disk snapshot.
"""
