"""Stores the records of calls (`agents._repetition`) as bytes, in the stream ``agentbus_{realm}_seen``.

That stream exists at the hub and at each site, and every member may read it and write under its own node's name.

* `_stream` shares writes between attempts, and `_sweeper` removes the records of finished work.
* `_log` is the record of one piece of work, which `_sealing` hides from members that do not know the work.
* `_notices` saves the write before a handler's first event, because the log itself records that event.
* `_letters` moves a record into a dead letter and back. `_codec` also reads the records of earlier formats.

What does a retried dead letter send again? `_letters` moves the record with the letter, `agents/_repetition/_expiry`
decides whether a retry is too late, and `agents/_repetition/_decisions` carries an operator's decision to nested work.
"""
