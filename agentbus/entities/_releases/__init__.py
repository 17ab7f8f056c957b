"""Lets an entity class change between releases without losing or repeating anything.

`_declaration` compares a starting class with the record in its bucket, using `_fields` and `_keys`. `_conversion`
converts stored states. `_cutovers` makes a change of methods take effect at one sequence number for all keys.
`_earlier_readers` decides where a new entity starts, and `_removal` removes a type.

Where to look:

* May a release continue with a stored state? `_declaration` decides, and `entities/_singletons/_checkpoint_release`
  checks the version of a checkpointed agent.
* How does an entity change its fields, keys or methods? `_declaration` compares, `entities/_types` records, and
  `_cutovers` switches all keys at one event.
* How is a changed key function detected? `_keys` compares the functions on a generated event, and `entities/_key_check`
  compares them on the real events that `entities/_key_samples` has recorded.
"""
