"""Runs the manual's procedures that restore, copy and recover, beside locks of the SDK, of kazoo and of Consul's API.

It also tests the commands that inspect a tree, and the shipped alerts. Requires Prometheus.

TREES=number   the number of random trees to copy; SEED=number selects them
"""
