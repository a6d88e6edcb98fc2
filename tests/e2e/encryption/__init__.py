"""Tests encrypted snapshots and backups with age and moto's S3. `quorate` must have its default features."""
