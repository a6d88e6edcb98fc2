"""Compares this build with the last release. README.md describes how."""
