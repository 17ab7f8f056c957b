"""Create and administer a realm: its operator's keys, its roles' permissions, and the files for servers and members.

Where to look:

* When is a damaged store set aside? `transports/embedded/_store_check` verifies checksums, `_peer_replicas` checks the
  other servers, `_last_copies` compares the store with them, and `_store_repair` acts.
* How is a server added or retired? `_cluster_survey` decides, `_cluster_resizing` acts, and `_server_membership`
  changes the folder.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._creation import create
    from ._identity_issuer import Wanted
    from ._operator_folder import RealmFolder
    from ._permissions import Layout
    from ._server_process import serve_realm
else:
    # Every identity imports modules of this package, but must not need the optional package `cryptography`.
    from ..._support._lazy import lazy_exports

    __getattr__ = lazy_exports(
        __name__,
        {
            "agentbus.security.realm._operator_folder": ("RealmFolder",),
            "agentbus.security.realm._creation": ("create",),
            "agentbus.security.realm._identity_issuer": ("Wanted",),
            "agentbus.security.realm._permissions": ("Layout",),
            "agentbus.security.realm._server_process": ("serve_realm",),
        },
    )

__all__ = ["Layout", "RealmFolder", "Wanted", "create", "serve_realm"]
