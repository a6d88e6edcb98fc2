# Checks a tag, builds the files of its release, and attests their origin. Publishing them is a manual step.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  check:
    uses: ./.github/workflows/checks.yml
    with:
      script: .ci/run

  build:
    needs: check
    runs-on: ubuntu-latest
    timeout-minutes: 300
    container: rust:1.95.0-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # Attested files must come from the tag's sources alone, and not from what another job has cached.
      - uses: ./.github/actions/setup
      - name: Compare the tag with the version
        run: |
          package=$(cargo pkgid --locked quorate-server)
          if [[ $GITHUB_REF_NAME != "v${package##*@}" ]]; then
            echo "::error::the tag is $GITHUB_REF_NAME, but Cargo.toml has version ${package##*@}"
            exit 1
          fi
      - name: Install the tools
        run: |
          apt-get install --yes --no-install-recommends libkrb5-dev libclang-dev
          rustup component add llvm-tools
          cargo install --locked cargo-cyclonedx@0.5.10
      - name: Build the files
        run: deploy/release.sh
      - name: Check the files
        run: deploy/components/test.sh
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/release-files
          if-no-files-found: error

  # Only this job may sign, so that the build scripts of dependencies cannot.
  attest:
    needs: build
    runs-on: ubuntu-latest
    timeout-minutes: 15
    permissions:
      attestations: write
      contents: read
      id-token: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release
          path: release
      - uses: actions/attest-build-provenance@v3
        with:
          subject-path: release/*
