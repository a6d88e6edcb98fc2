"""Tests the files in deploy/."""
