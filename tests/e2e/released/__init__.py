"""Opens the data that each release stored."""
