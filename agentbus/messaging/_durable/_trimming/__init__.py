"""Removes finished events from the log, the outboxes and the content streams.

The broker drops nothing from these streams, and refuses new messages when one is full. A process that may purge streams
therefore makes room. `_survey` and `_copies` find what each reader still needs, `_removal` removes the rest, and
`_payloads` follows with the payloads of large events. `_replicas` corrects the answers of a damaged leader.
`_trimmer` decides when, and how much.

Each pass reads the end of a stream before it reads the readers, and removes nothing after that end. Positions only
advance, so any number of processes can trim at once. A pass that cannot read a reader removes nothing.
"""
