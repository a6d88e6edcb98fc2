"""Every activity of a client, through every fault, in every library. ../README.md says how to run and extend it."""
