"""The benchmark's runner, which alone starts clusters, times rounds and writes tables.

- `cluster` runs the members of one of the `systems`, and `usage` reads what they cost.
- `client` drives one of the `programs` in Rust, Go, Java or Python, which put load on a cluster.
- `measurements` produce the figures that `publish` writes into the `tables` of the manual.
- `checks` pass or fail a release, and `training` is the load for the profile-guided build.

It uses only the standard library and nothing from tests/, because the build of the image has nothing else.
"""
