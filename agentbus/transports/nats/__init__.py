"""The transport for ``nats://`` and ``tls://``, which connects to a nats-server.

agentbus uses nats-py only to open a connection: TCP, ``INFO``, TLS, and ``CONNECT`` with a password, token, NKEY or
JWT. Only `_handshake` imports nats-py. `NatsConnection` then takes over the socket. That needs a few private names of
nats-py, so agentbus accepts only nats-py 2.x. If a client has no credentials, `_local_passwords` finds the password of
a hub or a site on this machine.

agentbus has its own parser, write coalescing, reconnection and JetStream client, because the rest of nats-py does not
give the guarantees that `Transport` promises:

* nats-py buffers messages while it is disconnected. Here, a send fails at once with `NotConnected`, so that the caller
  decides.
* nats-py closes the connection permanently after most ``-ERR`` lines. Here, a permission violation fails only one
  request. If the node has an identity, the error is `Unauthorized`.
* nats-py has a queue and a task for each subscription, which is too much for tens of thousands of subscriptions. This
  transport calls each subscription's receiver synchronously.
* This transport can also change its credentials without losing messages.

The transport parses its input for 1 ms at a time, and then lets other tasks run. If those tasks run for longer, the
next period of parsing is equally long. The transport therefore gets half of the time of a busy event loop.

Where to look:

* What happens when a cluster's server stops? `security/realm/_lame_duck` stops it. `_reconnect` receives the notice,
  `_dialer` chooses another server, `_server_move` overlaps both connections, and `_recent_acks` repeats
  acknowledgements.
* How is a long list of subjects, streams or consumers read? See `_paging`.
* How do concurrent writes share a sync? `_write_grouper` sends them as one atomic batch, `_write_group` decides which
  writes may share it, and `_write_costs` decides when that pays.
* How does a node reconnect? See `_reconnect`.
* When does a node disconnect from a server that is cut off? See `_storage_monitor`.
* How is a read confirmed, and how is a restored backup detected? See `_quorum` and `_restore_detection`.
"""

from ._broker_url import Endpoint
from ._statistics import NatsStatistics
from ._transport import NatsTransport

__all__ = ["Endpoint", "NatsStatistics", "NatsTransport"]
