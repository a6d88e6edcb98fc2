"""Runs the manual's procedures on the production guide's cluster: under load, in seeded orders, and each twice.

Requires user namespaces and iproute2.

SEEDS=numbers     the orders to run; comma-separated (default 1,2,3,4,5)
PROCEDURES=names  run exactly these procedures instead, in this order; comma-separated
"""
