"""A ride market that heals itself, and whose till counts each fare exactly once.

Four processes each host a cab and a copy of the till. While riders pay for rides, the program kills the process that
runs the till, stops the next such process for an upgrade, and adds a cab with a rigged meter. At the end, the program
compares the till with the riders' own count.
"""
