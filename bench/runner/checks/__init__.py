"""The release checks. Each raises `BenchmarkError` if it fails."""
