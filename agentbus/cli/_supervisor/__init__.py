"""The parent processes of ``agentbus run --workers``, ``--heal`` and ``--reload``.

A parent imports none of the user's code. It starts ``agentbus run`` again in each child, with a hidden option that
names the sockets to the parent. If the options are combined, the child of the reloader is the parent of the workers.

* `_child_process` is the parent's handle of a child, and `_parent_link` is the child's end of the sockets.
* `_worker_pool` starts, restarts and stops workers, and owns the ports that they share.
* `_watchdog` finds out whether a worker hangs.
* `_worker` hosts the agents of one worker.
* `_reloader` restarts its child when a source file changes.

**Agents that must exist once.** `Ledger`, `Witness`, `EscrowLedger`, `Clerk`, `TableOwner` and `ListOwner`
have ``__agentbus_singleton__`` because they own stored state. `Enroller`, `GroupKeeper`, `GroupMember`,
`Provider`, `Learner`, `Gossip`, `ShardWorker`, `Blackboard`, `Aggregator`, `Detection` and `Healer` have it because
their protocols expect one participant per node or name. The attribute has no effect on a single worker or across
machines, and ``singleton = True`` takes precedence. `Ledger`, `EscrowLedger`, `Clerk`, `TableOwner`, `ListOwner` and
`Enroller` cannot be singletons, because they depend on their machine or already have standbys.

**Self-healing.** With ``--heal``, each worker hosts ``membership``, ``detection`` and ``healer``, which you therefore
cannot list yourself. Without ``--workers``, the only worker has the node's own name, and renews its identity itself. A
restarted worker keeps its node name, and the parent keeps trying if it cannot start. The hang timeout also applies to
an ``@on_start`` that runs later, after a restart by supervision or a takeover. The log has no stack if the process is
frozen or native code holds the GIL. A single worker can use ``memory://``, but loses its data at each restart.

**Gateways.** The gateway's port stays open while a worker restarts. Each worker enforces a client's ``rate``
separately. An MCP client must answer a request for approval on the connection on which it was asked. A request to
cancel an A2A task that is not durable works only if it reaches the worker that runs the task.

**One identity.** The workers read renewed credentials within a second. `Membership` lists each worker, and `Approvals`
has a separate list in each. A restarted worker inherits its predecessor's leases, stored approvals and budget
reservations. Each worker also receives and discards the replies to the other workers.

**Reloading.** The reloader watches the working directory, and each agent's package outside that directory. It ignores
``.venv``, ``site-packages``, ``node_modules`` and ``.git``.

**Names and shared resources.** Each worker is a node named ``NODE--workerN``. The parent owns the listening sockets
(`_support/_shared_listeners`), serves the metrics (`monitoring/_worker_metrics`) and renews the identity
(`security/_worker_identity`). Workers that share an identity all sign under the enrolled node name, which `Bus.node`
holds. A single worker under ``--heal`` keeps the plain node name, so that the broker can report its death even with an
identity.
"""

__all__: list[str] = []
