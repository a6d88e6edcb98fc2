# Weekly updates of what ships. The third-party clients in tests/ keep the versions that the manual names.
version: 2
updates:
  - package-ecosystem: cargo
    directories: [/, /proto/generate]
    schedule:
      interval: weekly
    allow:
      # Includes the crates that only Cargo.lock names.
      - dependency-type: all
    ignore:
      # Patch releases change its API and its behaviour, so an update needs the release's checks.
      - dependency-name: "openraft*"
      # Versions after 1.0.0 add Unicode tables, by default the ICU crates.
      - dependency-name: idna_adapter
    groups:
      crates:
        update-types: [minor, patch]

  # The other modules use the library's directory, so their requirements must rise with its own.
  - package-ecosystem: gomod
    directories: [/client/go, /client/examples/go, /tests/e2e/libraries/go, /bench/go]
    schedule:
      interval: weekly
    groups:
      go:
        update-types: [minor, patch]

  - package-ecosystem: maven
    directory: /client/java
    schedule:
      interval: weekly
    groups:
      java:
        update-types: [minor, patch]

  - package-ecosystem: pip
    directory: /client/python
    schedule:
      interval: weekly
    groups:
      python:
        update-types: [minor, patch]

  - package-ecosystem: npm
    directories: [/client/examples/node, /server/console/lint]
    schedule:
      interval: weekly
    groups:
      node:
        update-types: [minor, patch]

  - package-ecosystem: github-actions
    directories: [/, /.github/actions/setup]
    schedule:
      interval: weekly
    groups:
      actions:
        patterns: ["*"]
