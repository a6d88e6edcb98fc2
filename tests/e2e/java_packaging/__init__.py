"""Builds Java applications outside the checkout from the release's Maven repository, and runs them.

MAVEN_REPOSITORY=path   use this output of client/java/package.sh instead of building it
"""
