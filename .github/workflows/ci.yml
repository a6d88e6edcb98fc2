# Checks every change, and builds the files of a release for a tag. Publishing them is a manual step.
name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]

permissions:
  contents: read

jobs:
  check:
    uses: ./.github/workflows/checks.yml
    with:
      script: .ci/run

  release-files:
    if: github.ref_type == 'tag'
    needs: check
    runs-on: ubuntu-latest
    timeout-minutes: 300
    container: rust:1.95.0-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          check: files
      - name: Build the release
        run: |
          apt-get install --yes --no-install-recommends libkrb5-dev libclang-dev
          rustup component add llvm-tools
          deploy/release.sh
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/release-files
