"""Eight drones search for a missing person, and share their tracks over a radio that loses messages.

Three drones are lost at step 40. The program prints the chance of having found the person, and compares it with the
same drones without a radio and with a fixed strip for each drone::

    python -m examples.rescue --watch
    python -m examples.rescue --runs 5 --loss 0.5 --svg rescue.svg
"""
