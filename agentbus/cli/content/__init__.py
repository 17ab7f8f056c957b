"""What ``agentbus content`` does: each module has a group of its subcommands.

They work on this user's store. What it lacks is fetched by a node that lives as long as the command (`store`).

Tables are plain on terminals, too: an address that is broken into several lines can't be copied.
"""

__all__: list[str] = []
