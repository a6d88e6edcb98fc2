"""Drives the libraries for Go, Java, Python and Rust through faults. Requires Go, a JDK and Maven. See README.md."""
