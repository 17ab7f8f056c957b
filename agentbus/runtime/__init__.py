"""Runs agents on a node: mailboxes, workers, start, restart, stop and service discovery.

Where to look:

* When does a node report failing calls or a blocked loop? `messaging/_requests/_call_outcomes` and `_loop_watchdog`
  decide, and `_problem_reporter` reports.
* When does a node refuse or migrate a realm's data? `transports/_format_version` records the version in each stream,
  `_storage_check` checks that version, and `_migration` migrates the data. With identities,
  `cli/commands/_realm/_folder_migration` also migrates the realm's folder.
* How does a command connect? `_command_connection` applies the rules, `cli/_operator_connection` opens a realm's
  folder, and `security/_server_trust` verifies a server at a forwarded port.
"""

__all__: list[str] = []
