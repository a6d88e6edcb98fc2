"""The published measurements. Each module has its tables, and the function that measures their steps."""
