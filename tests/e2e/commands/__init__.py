"""Tests the command line, with its backups, restores and copies, and the server's settings."""
