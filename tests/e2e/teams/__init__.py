"""Lets a team leak each resource beside another team, and makes the mistakes that must not open a cluster."""
