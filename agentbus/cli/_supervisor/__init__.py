"""The parent processes of ``agentbus run --workers``, ``--heal`` and ``--reload``.

A parent imports none of the user's code. It starts ``agentbus run`` again in each child, with a hidden option that
names the sockets to the parent. If the options are combined, the child of the reloader is the parent of the workers.

* `_child_process` is the parent's handle of a child, and `_parent_link` is the child's end of the sockets.
* `_worker_pool` starts, restarts and stops workers, and owns the ports that they share.
* `_watchdog` finds out whether a worker hangs.
* `_worker` hosts the agents of one worker.
* `_reloader` restarts its child when a source file changes.
"""

__all__: list[str] = []
