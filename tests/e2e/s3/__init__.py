"""Tests backups against moto's S3.

SNAPSHOT_MB=10   the size of the large snapshot
TRANSFER_S=3     how long its upload and its download each take
"""
