"""Lets an entity class change between releases without losing or repeating anything.

`_declaration` compares a starting class with the record in its bucket, using `_fields` and `_keys`. `_conversion`
converts stored states. `_cutovers` makes a change of methods take effect at one sequence number for all keys.
`_earlier_readers` decides where a new entity starts, and `_removal` removes a type.
"""
