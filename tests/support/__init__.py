"""What the suites share: clusters, ports, the fault proxy, and the installation of programs."""
