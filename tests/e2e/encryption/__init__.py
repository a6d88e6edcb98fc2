"""Tests encrypted snapshots and backups with age and moto's S3."""
