"""A soak test that checks for resource leaks and lost messages in four processes while their broker is restarted.

`__main__` is the command, and `course` runs the test. Each process runs `member`, which hosts the agents from `agents`
and sends the messages from `traffic`. `growth` and `tally` evaluate the results, and `report` prints them.
"""
